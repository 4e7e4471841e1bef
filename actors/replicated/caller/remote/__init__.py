"""``.remote()`` calls: the caller's process sends them to the leader, and keeps their results."""
