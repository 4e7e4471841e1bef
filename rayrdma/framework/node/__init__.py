"""State that the processes of one node share: an actor's shared-memory directory, its ports, and credentials."""
