"""The replicated record of the background tasks that can be restarted without repeating anything (rule D6).

A task has *acted* once it, or a task that it has created, has made an outside call, sent a message or had an effect.
The table lists the tasks that have not acted. A task from a snapshot without the table thus counts as one that has.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec


class RestartTable(msgspec.Struct, array_like=True):
    """What an eviction needs to know about the unfinished background tasks. All keys are the numbers of tasks.

    Attributes:
        repeatable: the started tasks that have not acted, each with the number of its unfinished children.
        parents: the creator of each of those children.
        evicted: the reason for the eviction of each task of `Tick.guarded` whose coroutine has yet to end.
    """

    repeatable: dict[int, int] = {}
    parents: dict[int, int] = {}
    evicted: dict[int, str] = {}

    def copy(self) -> RestartTable:
        """Return a copy that later commands do not change."""
        return RestartTable(self.repeatable.copy(), self.parents.copy(), self.evicted.copy())

    def add(self, number: int) -> None:
        """Record that a task has not acted."""
        self.repeatable.setdefault(number, 0)

    def add_children(self, number: int, children: Sequence[int]) -> None:
        """Record that a task has created others."""
        if number in self.repeatable:
            self.repeatable[number] += len(children)
            self.parents |= dict.fromkeys(children, number)

    def mark_acted(self, number: int) -> None:
        """Record that a task has acted, and so have its ancestors."""
        while number:
            self.repeatable.pop(number, None)
            number = self.parents.pop(number, 0)

    def leaves_nothing(self, number: int) -> bool:
        """Return whether a task has not acted, and has no child that still could."""
        return self.repeatable.get(number) == 0

    def remove(self, number: int) -> None:
        """Forget a task that has ended."""
        if not self.leaves_nothing(number):  # what its children do later could no longer be traced to its ancestors
            self.mark_acted(number)
            return
        del self.repeatable[number]
        if (parent := self.parents.pop(number, 0)) in self.repeatable:
            self.repeatable[parent] -= 1
