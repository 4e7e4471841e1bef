"""How replicas execute an actor's commands: first on the leader, then verified on every follower."""
