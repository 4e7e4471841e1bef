"""Coverage goals: situations that must occur at least once in a suite of runs.

Checks also pass on runs in which nothing interesting happens. A single run need not meet any goal, but a suite that
never meets one has not tested that situation, whatever its checks report.

The goals' texts are keys in JSON output, so they must not change.
"""

from __future__ import annotations

from collections.abc import Iterator

from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.model.equality import same_value
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, WRITE
from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import exclusive_write_to_caller, static
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE
from rayrdma.model.trace import Crashed, Decided, Issued, LeaderChanged, Refused, TookEffect
from rayrdma.protocols.cheap_quorum import CheapQuorum
from rayrdma.protocols.fast_and_robust import FastAndRobust

from . import replicated_log
from .observation import Observation
from .registry import call_check, declared_checks, name_of
from .sometimes import Sometimes

DEPOSED = "a process loses its permission while it writes"
HALF_WRITTEN = "a value is written at one memory and refused at another"
MEMORY_DIED = "a memory dies between the writes of one value"
TOOK_OVER = "a process decides after a take-over"
ADOPTED = "who decides first decides another's value"
OUTLIVED = "what a process wrote takes effect after its death"
LEADER_CHANGED = "Omega names another leader before the first decision"
PROCESS_REJECTED = "a process is not believed"

Writes = set[tuple[int, str, bytes]]
"""A set of writes, each as (process, region, encoded value)."""


def goals_of(protocol: type[Protocol]) -> list[str]:
    """Return the goals that runs of this protocol are able to meet."""
    regions = protocol.regions(protocol.usual_processes)
    goals = []
    if protocol.elects:
        goals.append(LEADER_CHANGED)
    if issubclass(protocol, ReplicatedLog):
        goals += replicated_log.GOALS
        if protocol.sets > 1:
            goals += replicated_log.MOVING_GOALS
    elif protocol.decides and not (protocol.binary or protocol.clients):
        goals.append(ADOPTED)
    if regions:
        goals.append(OUTLIVED)
        if not protocol.needs_graph:
            goals.append(MEMORY_DIED)
    if any(region.legal_change is not static for region in regions):
        goals += [DEPOSED, HALF_WRITTEN]
    if protocol.decides and any(region.legal_change is exclusive_write_to_caller for region in regions):
        goals.append(TOOK_OVER)
    fast_path_alone = issubclass(protocol, CheapQuorum) and not issubclass(protocol, FastAndRobust)
    # Without its backup, Cheap Quorum reacts to invalid data by aborting, and never records a rejection in the trace.
    if protocol.byzantine and not fast_path_alone:
        goals.append(PROCESS_REJECTED)
    return [*goals, *demanded_goals(protocol)]


def demanded_goals(protocol: type[Protocol]) -> dict[str, Sometimes]:
    """Return the protocol's own goals by name. A search must meet each of them."""
    goals: dict[str, Sometimes] = {}
    for check in declared_checks(protocol):
        if isinstance(check, Sometimes):
            name = name_of(check)
            goals[f"{name} ({len(goals) + 1})" if name in goals else name] = check  # lambdas share a name
    return goals


def goals_met(observation: Observation) -> set[str]:
    """Return the goals that a traced run meets."""
    goals = set(_goals_in_trace(observation))
    if observation.trace is not None:
        demanded = demanded_goals(observation.protocol)
        goals.update(name for name, check in demanded.items() if call_check(check.is_reached, observation))
    if issubclass(observation.protocol, ReplicatedLog):
        goals |= replicated_log.replay_log(observation).goals
    return goals


def _goals_in_trace(observation: Observation) -> Iterator[str]:
    written: Writes = set()
    refused: Writes = set()
    writing: dict[tuple[int, int], str] = {}  # (process, memory) -> the region of the write in flight
    revoked: set[tuple[int, int]] = set()
    before_crash: Writes = set()
    # Cached by id, because one value is written to many memories. The trace keeps it alive, so the id is unique.
    encoded: dict[int, bytes] = {}
    took: set[int] = set()
    dead: set[int] = set()
    decided, inputs = False, observation.inputs
    # Comparing the values of writes is costly, and shows nothing unless a memory refused one or crashed.
    has_failed_writes = any(
        event.response is NAK if type(event) is TookEffect else type(event) is Crashed and event.what == "memory"
        for event in observation.trace or ()
    )
    for event in observation.trace or ():
        if type(event) is Issued and event.operation is WRITE:
            writing[event.process, event.memory] = event.region
        elif type(event) is TookEffect:
            if event.process in dead and event.operation in (WRITE, COMPARE_AND_SWAP) and event.response is not NAK:
                yield OUTLIVED
            if event.operation is CHANGE_PERMISSION:
                took.add(event.process)
                revoked |= {pair for pair in writing if pair[1] == event.memory and pair[0] != event.process}
            elif event.operation is WRITE:
                at = event.process, event.memory
                writing.pop(at, None)
                if not has_failed_writes:
                    continue
                if id(event.argument) not in encoded:
                    encoded[id(event.argument)] = ENCODE(event.argument)
                what = event.process, event.region, encoded[id(event.argument)]
                mine, other = (refused, written) if event.response is NAK else (written, refused)
                mine.add(what)
                if what in other:
                    yield HALF_WRITTEN
                if event.response is NAK and at in revoked:
                    yield DEPOSED
                if event.response is not NAK and what in before_crash:
                    yield MEMORY_DIED
                revoked.discard(at)
        elif type(event) is Crashed:
            if event.what == "memory":
                before_crash = set(written)
            else:
                dead.add(event.number)
        elif type(event) is LeaderChanged and not decided:
            yield LEADER_CHANGED
        elif type(event) is Refused:
            yield PROCESS_REJECTED
        elif type(event) is Decided:
            if event.process in took:
                yield TOOK_OVER
            if not (decided or observation.protocol.clients or same_value(event.value, inputs[event.process])):
                yield ADOPTED
            decided = True
