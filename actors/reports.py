"""The plain data with which the hosts of processes describe a round to the coordinator."""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from rayrdma.actors.by_value import dump_result, load_result
from rayrdma.actors.ledger import Spending
from rayrdma.laboratory.checks.observation import Holdup
from rayrdma.laboratory.faults.plan import Fault
from rayrdma.laboratory.samples import SampleBook
from rayrdma.model.regions import Value
from rayrdma.model.shared_files import FileUse
from rayrdma.model.trace import Decided, Noted


class Progress(NamedTuple):
    """What holds for all live, correct processes of a host.

    Attributes:
        has_returned: whether they have returned, and the round awaits no restart of theirs.
        has_finished: whether they have finished, by the rule of `rayrdma.model.finishing`.
        unanswered: once they have returned, the memories at which they still have operations in flight.
        has_only_settled: whether one of them is only settled, so that the round lingers.
    """

    has_returned: bool = False
    has_finished: bool = False
    unanswered: frozenset[int] = frozenset()
    has_only_settled: bool = False


class Known(NamedTuple):
    """How many of a host's crashes, and of the finishes in its round, earlier statuses have reported."""

    crashes: int = 0
    finishes: int = 0


@dataclass(frozen=True)
class HostStatus:
    """The state of a host of processes during a round. It names only the processes that have changed.

    Attributes:
        unfinished: the number of live, correct processes that have not finished.
        crashed: the number of processes that have crashed.
        new_finishes: the entries of `Scheduler.finishes` that are not `Known`.
        new_crashes: the crashes that are not `Known`.
        step: identifies the step that is being executed, or is None between turns.
        current: the process that is taking its turn, or None.
        place: the source location that it is executing, if its step has lasted since the previous status.
        activity: a count that grows with whatever its processes do, apart from reading memories.
        is_expecting: whether one of them waits for a timer, a pause or a downtime, or a message is being held back.
        expects_fault: whether a planned fault of one of them is due before the timeout.
        trusted: the `fingerprint` of the processes that Omega trusts, or None while that changes or if the
            protocol elects nobody.
        passed_probe: the number of the current `RestProbe` if all its processes have passed that, otherwise 0.
        sent, received: the number of frames of this round, by the host at the other end.
        empty_polls: how often the host has looked for a frame and found none.
        unanswered: the number of the batch that is in flight to each memory actor, by one of its memories.
        awaits_timer: whether a live, correct process awaits a new timer, for which a round lingers.
    """

    instance: int
    unfinished: int
    crashed: int
    new_finishes: Sequence[tuple[int, bool]]
    new_crashes: Sequence[int]
    step: int | None
    current: int | None
    place: str
    activity: int
    is_expecting: bool
    expects_fault: bool
    trusted: int | None
    passed_probe: int
    sent: Mapping[int, int]
    received: Mapping[int, int]
    empty_polls: int
    unanswered: Mapping[int, int]
    awaits_timer: bool = False


def fingerprint(running: Iterable[bytes]) -> int:
    """Return a number that stands for the running processes, given the flags of each host's members in order."""
    return zlib.crc32(b"".join(running))


class TimedDecision(NamedTuple):
    """A decision, with the nanoseconds since the round began on its host."""

    at_ns: int
    event: Decided


@dataclass(frozen=True)
class InstanceReport:
    """The outcome of one protocol instance at one process.

    Attributes:
        decisions: those of all its incarnations, in order, without the ones that it has repeated after a restart.
        stopped: whether it has crashed.
        has_returned: whether its protocol's code has returned.
        has_finished: whether it has finished, by the rule of `rayrdma.model.finishing`.
        is_away: whether it is paused or down.
        waiting_for: what keeps it from finishing or, after that, from returning.
        holdup: set if its actor or its own code, and not the protocol, keeps it from taking a step.
        absent: the reason why the round did not wait for this unfinished process. Empty if it did wait.
        events: the process's recorded events, packed by `dump_result`, or None if it records none.
        signatures: the number of signatures that the process created, and the number that it verified.
        refusals: the number of times that the process rejected another process's claim as invalid.
        refused_by_devices: the number of its operations that the memories' RDMA devices rejected.
        rounds_taken: the number of rounds that a randomized protocol needed.
        restarts: how often it has restarted during the instance.
        delivered: the number of messages that reached the process before it returned.
        spending: its costs, or None if its actor did not report.
        is_only_settled: whether it makes the round linger.
        awaits_new_timer: whether it awaits a timer that has not repeated, in a round that may linger.
    """

    process: int
    decisions: Sequence[TimedDecision] = ()
    stopped: bool = False
    has_returned: bool = False
    has_finished: bool = False
    waiting_for: str = ""
    holdup: Holdup | None = None
    absent: str = ""
    events: bytes | None = None
    signatures: tuple[int, int] = (0, 0)
    refusals: int = 0
    refused_by_devices: int = 0
    rounds_taken: int = 0
    restarts: int = 0
    delivered: int = 0
    spending: Spending | None = None
    is_only_settled: bool = False
    awaits_new_timer: bool = False
    is_away: bool = False

    @property
    def decided(self) -> bool:
        """Whether the process has made a decision."""
        return bool(self.decisions)

    @property
    def value(self) -> Value:
        """The value of its last decision, or None."""
        return self.decisions[-1].event.value if self.decisions else None


class ByValue:
    """The base of a dataclass that may hold values of the user's own classes, which Ray cannot pickle."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _load, (type(self), dump_result([*vars(self).values()]))


def _load(kind: type[ByValue], data: bytes) -> ByValue:
    return kind(*load_result(data))


@dataclass(frozen=True)
class HostReport(ByValue):
    """The outcome of one round at one host. Times are in seconds since the host began the first round.

    Attributes:
        processes: the reports of the processes that were alive when the round began.
        crashed: all of its processes that have crashed, in any round.
        applied: the planned faults that it has applied since its previous report, with their times.
        last_active_s: the time of the last turn in which a process did anything.
        sent: the number of frames that it has sent to each other host.
        files: its `used_files`, if the scenario watches them.
        file_uses: the files that its processes have opened.
        samples, notes: those of its `Notebook`.
        has_run_its_duration: whether it was still in the round at the end of the run's duration.
    """

    processes: Sequence[InstanceReport]
    crashed: Collection[int]
    applied: Mapping[Fault, float]
    last_active_s: float
    sent: Mapping[int, int]
    files: Mapping[str, str] = field(default_factory=dict)
    file_uses: Collection[FileUse] = ()
    samples: SampleBook = field(default_factory=SampleBook)
    notes: Sequence[Noted] = ()
    has_run_its_duration: bool = False
