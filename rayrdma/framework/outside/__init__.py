"""What Ray's functions do inside a replicated method. ``core/state_machine/outside_calls.py`` has the rules."""
