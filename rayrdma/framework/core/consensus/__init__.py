"""The replicated log: Protected Memory Paxos, sessions, snapshots and linearizable reads."""
