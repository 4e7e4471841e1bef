"""A host's part in proving that a round is at rest. `rayrdma.actors.rest` has the whole argument."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from rayrdma.actors.host.hosted_process import HostedProcess
from rayrdma.model.waits import Change


class RestProbe(NamedTuple):
    """The coordinator's request to show that no process has a step ahead. ``dead_memories`` will never respond."""

    number: int
    dead_memories: frozenset[int]


class ProbeRun:
    """The processes of one host that have yet to pass a probe.

    A process passes when it is idle. A live `Watch` polls, so one that watches a memory must first complete a poll that
    began after the probe, and be idle again.
    """

    def __init__(self, probe: RestProbe, processes: Mapping[int, HostedProcess]) -> None:
        self.probe = probe
        self._processes = processes
        self._has_begun = False
        # For each process, the polls that it had ahead when it was first seen idle, or None before that.
        self._remaining: dict[int, list[Change] | None] = dict.fromkeys(processes)

    @property
    def is_passed(self) -> bool:
        """Whether all processes have passed."""
        return not self._remaining

    def examine(self, changed: Iterable[int], ready: Container[int]) -> None:
        """Examine the processes that have had a turn, or all of them at first. Call this between turns."""
        for id in changed if self._has_begun else self._processes:
            if id in self._remaining and id not in ready and self._processes[id].is_idle(self.probe.dead_memories):
                self._examine_idle(id)
        self._has_begun = True

    def _examine_idle(self, id: int) -> None:
        if (polls := self._remaining[id]) is None:
            polls = self._remaining[id] = self._processes[id].awaited_polls()
        if all(poll.done or poll.abandoned for poll in polls):
            del self._remaining[id]
