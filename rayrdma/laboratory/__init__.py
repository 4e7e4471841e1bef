"""The laboratory: runs, checks and measures the protocols. Its Ray actors are in `rayrdma.actors`."""
