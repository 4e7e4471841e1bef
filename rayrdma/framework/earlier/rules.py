"""The rules by which the execution of a command differs between releases, each with the first format that follows it.

A replay must behave as the original execution did. So code asks whether a rule holds for its command, and never which
release has stored it. A new command follows all of them.

Formats 3 to 8 are those of 5ff93e9, 0.2.0, 0.3.0, 0.4.0, 0.5.0 and 0.6.0.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Rule:
    """A behaviour that the commands have from some format on."""

    since: int

    def holds_for(self, format: int) -> bool:
        """Return whether the commands of a format follow this rule."""
        return format >= self.since


LOGGED_SOURCES = Rule(4)
"""Time and random numbers come from the log, and not from the real clock and generators (E6)."""
OUTCOMES = Rule(4)
"""A batch has the outcomes with which its replay is compared."""
EQUAL_HANDLES = Rule(4)
"""Two handles of one actor are equal, even if they are not identical."""
CANCELLED_MESSAGES = Rule(4)
"""``rayrdma.cancel`` also removes messages that are no timers, and returns whether it has."""
CONVERTED_MESSAGES = Rule(4)
"""A message that an actor has sent to itself is converted for the current version of its class."""

OUTSIDE_CALLS = Rule(5)
"""A method can call Ray and other actors."""
WHOLE_DIGESTS = Rule(5)
"""Digests cover large results and whole arrays."""

STEP_ADVICE = Rule(6)
"""Errors recommend a step. A method may have put their text into its state."""
REGISTERED_SERIALIZERS = Rule(6)
"""Pickles and digests follow the serializers that are registered with Ray, and leave out what an Arrow slice does."""
REFUSED_DATASETS = Rule(6)
"""A method cannot execute a Ray Dataset."""
LOGGED_FETCHES = Rule(6)
"""The log records whether a caller has fetched its call's error (N4)."""
KEPT_TRACEBACKS = Rule(6)
"""A task's exception keeps the text of its traceback when its frames are freed."""

WHOLE_CANCELLATIONS = Rule(7)
"""A cancellation reaches all the work that only the cancelled coroutine waits for."""
LOST_WAITERS = Rule(7)
"""The outbox records that a call's waiter was cancelled. That changes the names of the command's later calls."""
QUEUE_LIMIT = Rule(7)
"""The calls that are queued for ``max_concurrency`` have a limit of their own."""

CANCELLED_NAMED_CALLS = Rule(8)
"""A cancellation also reaches a call with a chosen id, if no other caller waits for it."""
FITTED_UPGRADES = Rule(8)
"""An upgrade matches all Enum members by name, fills in defaults, and frees an idle loop's permit."""
PICKLES_BY_NAME = Rule(8)
"""Enum members and the fields of records are pickled and hashed by name, and a receiver fills in missing fields."""
HIDDEN_DECLARED_VARIABLES = Rule(8)
"""The options of a task hide the values of the actor's own ``env_vars`` too."""
REFUSED_LOST_SETTINGS = Rule(8)
"""A command raises if its instance cannot keep the seed or the decimal context that it sets."""
COMPLETE_COPIES = Rule(8)
"""A state holds nothing that its copy would lack, so a restore need not tolerate such values."""
LOGGED_READINGS = Rule(8)
"""A command's inputs include its readings of ``perf_counter``, ``getpid`` and the environment."""
VISIBLE_EXECUTOR_CALLS = Rule(8)
"""A clock or a generator that is passed to ``asyncio.to_thread`` is the log's, and not the replica's."""
