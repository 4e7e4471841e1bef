"""Async methods and background tasks of a replicated actor. `machine` states the rules."""
