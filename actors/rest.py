"""Finds out that a live round is at rest although some processes have not returned, so that nothing more can happen.

The coordinator collects the statuses of all hosts in *waves*. No timer, planned fault or change of Omega may be ahead,
and every frame that was sent must have been received. While the hosts' counts of their activity stay the same, it then
sends two probes, one after the other. The first shows that all writes have taken effect. The second shows that every
process that watches a memory has read it since, and has done nothing. No step depends on how long anything takes, so a
loaded node only delays the result.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from rayrdma.actors.host.probe import RestProbe
from rayrdma.actors.reports import HostStatus

PROBES = 2


@dataclass(frozen=True)
class Wave:
    """One status of each host that is still in the round, by its id.

    Attributes:
        departed: for each host that has delivered its report, the frames that it had sent to each other host.
        dead_memories: the memories that will not respond.
    """

    statuses: Mapping[int, HostStatus]
    departed: Mapping[int, Mapping[int, int]]
    dead_memories: frozenset[int]

    @property
    def sent(self) -> Mapping[int, Mapping[int, int]]:
        """For each host, the frames that it has sent to each other host."""
        return {**self.departed, **{host: status.sent for host, status in self.statuses.items()}}

    def frames_in_flight(self) -> list[tuple[int, int]]:
        """Return the sender and the receiver of each link on which a frame has not arrived."""
        return self.not_received(self.sent)

    def not_received(self, sent: Mapping[int, Mapping[int, int]]) -> list[tuple[int, int]]:
        """Return the links on which fewer frames have arrived than the `sent` of this or an earlier wave."""
        return [
            (sender, receiver)
            for sender, counts in sent.items()
            for receiver, status in self.statuses.items()  # any other host has no process that could receive it
            if counts.get(receiver, 0) > status.received.get(sender, 0)
        ]


class LingerDetector:
    """Finds out that a round in which all have finished need no longer linger for timers.

    Attributes:
        is_done: whether two waves found no new timer, and the frames that preceded the first have arrived.
    """

    def __init__(self) -> None:
        self.is_done = False
        self._first: Wave | None = None

    def examine(self, wave: Wave) -> None:
        """Take the next wave."""
        if any(status.awaits_timer or status.unfinished for status in wave.statuses.values()):
            self.is_done, self._first = False, None
        elif self._first is None:
            self._first = wave
        else:
            self.is_done = not wave.not_received(self._first.sent)


class RestDetector:
    """The proof for one round.

    Attributes:
        probe: what the next requests for a status must carry.
    """

    def __init__(self) -> None:
        self.probe: RestProbe | None = None
        self.is_at_rest = False
        self._state: object = None
        self._probes_sent = 0
        self._probes_passed = 0

    def examine(self, wave: Wave, expects_event: bool) -> None:
        """Take the next wave. ``expects_event`` says whether a planned fault or a change of Omega is ahead."""
        statuses = wave.statuses.values()
        counts = {host: (each.activity, each.sent, each.received, each.crashed) for host, each in wave.statuses.items()}
        earlier, self._state = self._state, (counts, wave.dead_memories)
        is_busy = expects_event or any(status.is_expecting for status in statuses) or wave.frames_in_flight()
        if is_busy or self._state != earlier:
            self.probe = None
            self._probes_passed = 0
        elif self.probe is None:
            self._send_probe(wave)
        elif all(status.passed_probe == self.probe.number for status in statuses):
            self._probes_passed += 1
            self.is_at_rest = self._probes_passed >= PROBES
            self._send_probe(wave)

    def _send_probe(self, wave: Wave) -> None:
        self._probes_sent += 1
        self.probe = RestProbe(self._probes_sent, wave.dead_memories)
