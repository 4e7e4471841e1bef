"""`now` and `random`, which give a replicated method the same time and random numbers on every replica.

This module does not import Ray, so a class that uses them can be unit-tested without Ray.
"""

from rayrdma.framework.core.state_machine.context import now, random

__all__ = ["now", "random"]
