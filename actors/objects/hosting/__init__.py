"""The Ray actors that host replicas and memories, and that accept calls through Ray."""
