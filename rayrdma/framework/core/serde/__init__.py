"""Serializes, copies, converts and digests the Python values that replicas exchange."""
