"""Plain data that describes an actor: its specification, size limits and name."""
