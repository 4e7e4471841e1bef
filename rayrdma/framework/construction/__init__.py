"""Runs an actor's constructor in its creator, and refuses what would not hold in the replicas."""
