"""A shop whose orders survive upgrades, crashes and restarts of the cluster."""
