"""Turns a user's Python object into a deterministic state machine with an outbox."""
