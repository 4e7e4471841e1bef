"""What Ray's functions do inside a replicated method. ``replication/state_machine/outside_calls.py`` has the rules."""
