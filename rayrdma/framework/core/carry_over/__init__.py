"""Carries suspended frames over into another version of an actor's class. `coroutines.upgrade` has the rules."""
