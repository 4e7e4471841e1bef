"""Plain data that describes an actor: its specification, size limits, name and status."""
