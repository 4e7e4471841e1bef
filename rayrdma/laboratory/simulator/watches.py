"""The processes of a simulated run that sleep until a memory changes."""

from __future__ import annotations

from rayrdma.model.waits import Change, Watch

from .process import SimulatedProcess

Watching = tuple[SimulatedProcess, Watch, Change]


class Watches:
    """The waits for a change, by memory, so that a write visits only those that it ends.

    Attributes:
        changes: the number of changes that have been recorded.
    """

    def __init__(self, memories: int) -> None:
        self.changes = 0
        self._changed_at = [0] * memories  # for each memory, the value of `changes` at its last change
        self._waiting: dict[int | None, list[tuple[int, Watching]]] = {}  # None stands for all memories
        self._added = 0

    def add(self, process: SimulatedProcess, watch: Watch, change: Change) -> None:
        """Keep a wait until its memory changes, or complete it now if that has happened since the watch last woke."""
        if watch.seen < (self.changes if watch.memory is None else self._changed_at[watch.memory]):
            watch.seen = self.changes
            change.complete(None, 0)
        else:
            self._added += 1
            self._waiting.setdefault(watch.memory, []).append((self._added, (process, watch, change)))

    def record_change(self, memory: int) -> list[Watching]:
        """Count a change of a memory. Remove and return the waits that it ends, oldest first."""
        self.changes += 1
        self._changed_at[memory] = self.changes
        ended = [*self._waiting.pop(memory, ()), *self._waiting.pop(None, ())]
        return [watching for _, watching in sorted(ended)]
