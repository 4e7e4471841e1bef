"""The time and the random numbers of a replicated method, which are the same on every replica.

This module does not import Ray, so a class that uses them can be tested by itself.
"""

from rayrdma.replication.state_machine.context import now, random

__all__ = ["now", "random"]
