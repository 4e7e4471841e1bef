"""Async methods and background tasks of a replicated actor. `machine` states the rules.

They run on `event_loop`, and `frames` pickles them while they wait. Neither imports the rest of this package.
"""
