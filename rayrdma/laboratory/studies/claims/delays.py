"""Count the delays to the first decision in the simulator, in the common case and after a failover.

A delay is a one-way trip: a message takes one, and a memory operation two.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import msgspec

from rayrdma.laboratory.experiment import Experiment
from rayrdma.laboratory.faults.plan import Crash, Fault
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.model.operations import OPERATION_NAMES
from rayrdma.model.trace import Decided, Event, Issued, Sent
from rayrdma.protocols import PROTOCOLS

CLAIMED_DELAYS = {
    "paxos": (2, 4),
    "paxos-two-phase": (4, 4),
    "fast-paxos": (2, 4),
    "disk-paxos": (4, 8),
    "disk-paxos-two-phase": (8, 8),
    "protected-memory-paxos": (2, 8),
    "aligned-paxos": (2, 8),
    "pbft": (3, 4),
    "fab": (2, 3),
    "fast-and-robust": (2, 76),
    "preferential-paxos": (34, 70),
    "robust-backup-paxos": (22, 56),
    "ben-or": (2, 2),
    "hybrid-ben-or": (6, 6),
    "mm-paxos": (2, 4),
}
"""The expected delays of each protocol: (in the common case, after a failover, counted from the election).

The paper (P19) claims the common case. A failover also runs the phases that a predetermined first leader may skip. In
protocols that use timeouts instead of an election, the wait for a timeout counts as no delay. Fast & Robust's second
figure is the cost of its slow path. The figures for the backup protocols assume three processes, where the first
message takes 10 delays and the next one 12. Ben-Or has no leader, and its figures assume equal inputs.
"""


class DelaysMeasured(msgspec.Struct, frozen=True):
    """The delays of one protocol, run with its default numbers of processes and memories.

    Attributes:
        claimed: the expected delays in the common case.
        common_case: the delays counted in a synchronous run without failures, led by process 0; None without a
            decision.
        operations: how many operations of each type the first decider had issued when it decided.
        claimed_take_over: the expected delays after a failover.
        take_over: the delays counted when process 0 is crashed from the start and process 1 leads.
        holds: True if both counts equal the expected values.
    """

    protocol: str
    processes: int
    memories: int
    claimed: int
    common_case: int | None
    operations: dict[str, int]
    claimed_take_over: int
    take_over: int | None
    holds: bool


def measure_delays() -> Iterator[DelaysMeasured]:
    """Yield the measured delays of every protocol in `CLAIMED_DELAYS`."""
    for protocol, (claimed, claimed_take_over) in CLAIMED_DELAYS.items():
        scenario = _scenario(protocol)
        common_case, operations = _first_decision(scenario)
        take_over, _ = _first_decision(_scenario(protocol, Crash(process=0)))
        holds = (common_case, take_over) == (claimed, claimed_take_over)
        yield DelaysMeasured(
            protocol,
            scenario.n,
            scenario.memories,
            claimed,
            common_case,
            operations,
            claimed_take_over,
            take_over,
            holds,
        )


def _scenario(protocol: str, *faults: Fault) -> Scenario:
    protocol_class = PROTOCOLS[protocol]
    return Experiment(
        protocol_class, (1,) * protocol_class.usual_processes if protocol_class.binary else None, faults=faults
    ).scenario()


def _first_decision(scenario: Scenario) -> tuple[int | None, dict[str, int]]:
    trace: list[Event] = next(simulate(scenario)).observation.trace
    for position, event in enumerate(trace):
        if isinstance(event, Decided):
            return event.depth, _operations_of(event.process, trace[:position])
    return None, {}


def _operations_of(process: int, trace: list[Event]) -> dict[str, int]:
    issued = Counter(
        OPERATION_NAMES[event.operation] if isinstance(event, Issued) else "message"
        for event in trace
        if isinstance(event, Issued | Sent) and event.process == process
    )
    return dict(issued)
