"""Bundles the user's code with an actor, imports it in the replicas, and guards what it may do."""
