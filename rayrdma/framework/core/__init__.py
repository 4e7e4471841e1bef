"""State machine replication without I/O: the consensus log and the state machines that run on it."""
