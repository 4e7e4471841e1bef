"""`rayrdma impossibility`: run the adversary from the proof of Theorem 6.1 in P19.

If permissions never change, no consensus algorithm over registers can both decide in 2 delays and tolerate a crash. The
adversary holds back the operations of process 0 while the others decide. That forces two different decisions in any
protocol that is this fast. It fails against a protocol that changes permissions or takes a second round trip.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec
from rich.console import Console
from rich.text import Text

from rayrdma.laboratory.inputs.reference import check_protocol, resolve
from rayrdma.laboratory.inputs.scenario import Scenario, check_size
from rayrdma.laboratory.results.finding import record_finding
from rayrdma.laboratory.results.folder import full_path
from rayrdma.laboratory.results.result import Result
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.laboratory.simulator.explore.hunt import Finding
from rayrdma.laboratory.simulator.explore.shrink import shrink
from rayrdma.laboratory.simulator.explore.solo import hold_back
from rayrdma.model.consensus import agreement
from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.model.operations import COMPARE_AND_SWAP
from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import static
from rayrdma.model.protocol import Protocol
from rayrdma.model.trace import TookEffect
from rayrdma.protocols.disk_paxos import DiskPaxos
from rayrdma.protocols.naive import NAIVE
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.terminal import grid

EXAMPLES: tuple[type[Protocol], ...] = (*NAIVE, ProtectedMemoryPaxos, DiskPaxos)
"""The default protocols: three incorrect ones, one that changes permissions, and one that takes a second round trip."""
ROUND_TRIP_DELAYS = 2
"""The length of one round trip, in delays."""


class Demonstration(msgspec.Struct, frozen=True):
    """The result of running the adversary against one protocol.

    Attributes:
        static_permissions: True if none of the protocol's regions allows a permission change.
        registers_only: True if the protocol was never seen to use compare-and-swap, which plain registers do not offer.
        delays: the delays to the first decision in a failure-free run; None if there was no decision.
        schedules: the number of schedules that the adversary tried.
        disagreements: the number of schedules in which two processes decided different values.
        refused: the number of schedules in which a memory rejected an operation of the held-back process.
        example: one run with a disagreement, after shrinking; None if there was none.
    """

    protocol: str
    static_permissions: bool
    registers_only: bool
    delays: int | None
    schedules: int
    disagreements: int
    refused: int
    example: Result | None

    @property
    def theorem_applies(self) -> bool:
        """Whether the protocol meets the theorem's conditions, and so must be incorrect."""
        quick = self.delays is not None and self.delays <= ROUND_TRIP_DELAYS
        return quick and self.static_permissions and self.registers_only

    @property
    def as_proved(self) -> bool:
        """Whether the result agrees with the theorem: if the theorem applies, a disagreement was found."""
        return not self.theorem_applies or self.disagreements > 0


def demonstrate(
    protocol: str | type[Protocol], processes: int = 2, memories: int = 3, storage: Path | str | None = None
) -> Demonstration:
    """Run the theorem's adversary against a protocol.

    Args:
        protocol: a built-in name, ``path/to/file.py:ClassName``, or a protocol class.
        storage: the directory in which to create a run folder for a disagreement. None writes nothing.
    Raises:
        UsageError: the protocol does not use memories that all processes share, or the system size is invalid.
        ProtocolError: the protocol broke the rules of the model.
    """
    protocol_class = resolve(protocol) if isinstance(protocol, str) else check_protocol(protocol)
    if not protocol_class.needs_memories or protocol_class.needs_graph:
        raise UsageError(f"the theorem is about memories that all processes share; {protocol_class.name} has none")
    if processes < 2:
        raise UsageError(f"a disagreement needs at least 2 processes, not {processes}; pass --processes 2")
    check_size(processes, memories)
    inputs = tuple(process % 2 if protocol_class.binary else f"v{process}" for process in range(processes))
    scenario = Scenario(protocol_class, inputs, memories)
    schedules = disagreements = refused = 0
    swapped, example = False, None
    for held in hold_back(scenario):
        schedules += 1
        observation = held.course.observation
        if observation is None:
            raise ProtocolError(held.course.wrong[0].what)
        own = [event for event in observation.trace or () if type(event) is TookEffect and event.process == 0]
        refused += any(event.response is NAK for event in own)
        swapped |= any(event.operation is COMPARE_AND_SWAP for event in own)
        if (violation := agreement(observation)) is not None:
            disagreements += 1
            if example is None:
                example = Finding(held.case, held.course.choices, (violation,), len(held.course.numbers))
    return Demonstration(
        protocol=protocol_class.name,
        static_permissions=all(region.legal_change is static for region in scenario.regions()),
        registers_only=not swapped,
        delays=_delays(scenario),
        schedules=schedules,
        disagreements=disagreements,
        refused=refused,
        example=record_finding(shrink(example), storage) if example is not None else None,
    )


def _delays(scenario: Scenario) -> int | None:
    """Return the delays to the first decision in a failure-free run, or None if no process decides."""
    (round,) = simulate(scenario)
    return min((decided.depth for decided in round.observation.decisions), default=None)


def show_impossibility(console: Console, shown: Sequence[Demonstration]) -> None:
    """Print a table with one row per protocol, followed by an explanation of each result."""
    heads = ("permissions", "delays", "schedules", "two decisions in", "first process refused in")
    table = grid("protocol", *(f">{head}" for head in heads))
    for each in shown:
        delays = "-" if each.delays is None else f"{each.delays}"
        wrong = Text(f"{each.disagreements}", "red" if each.disagreements else "green")
        permissions = "static" if each.static_permissions else "change"
        table.add_row(Text(each.protocol, "bold"), permissions, delays, f"{each.schedules}", wrong, f"{each.refused}")
    console.print(table, "")
    for each in shown:
        console.print(Text.assemble((each.protocol, "bold"), f": {_explain(each)}"), soft_wrap=True)
        if each.example is not None and each.example.folder is not None:
            console.print(f"  rayrdma replay {full_path(each.example.folder, 'replay.json')}", soft_wrap=True)


def _explain(each: Demonstration) -> str:
    if each.example is not None:
        return each.example.violations[0]
    if each.theorem_applies:
        return "no disagreement was found, although the theorem predicts one; check that it is a consensus protocol"
    if not each.static_permissions:
        return "the held-back operations were refused because another process had taken the permission"
    if not each.registers_only:
        return "the theorem does not apply because compare-and-swap is not a register operation"
    return f"it takes {each.delays} delays, and the second round trip sees what the others wrote"
