"""Resolves a name to an actor: lookup, creation, and recovery from storage."""
