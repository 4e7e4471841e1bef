"""The Ray actors that host replicas and memories."""
