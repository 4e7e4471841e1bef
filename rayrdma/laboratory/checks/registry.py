"""Selects the checks that apply to a protocol, and runs them on a finished run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from typing import Any, NamedTuple

from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.model.consensus import agreement, decides_requests, uncompared_decisions, validity
from rayrdma.model.errors import ProtocolError
from rayrdma.model.protocol import Protocol
from rayrdma.model.tasks import describe_protocol_error
from rayrdma.protocols.aligned_paxos import AlignedPaxos
from rayrdma.protocols.ben_or import BenOr
from rayrdma.protocols.cheap_quorum import CheapQuorum
from rayrdma.protocols.disk_paxos import DiskPaxosTwoPhase
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.protocols.fast_paxos import FastPaxos
from rayrdma.protocols.mixed_consensus import MixedConsensus
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.protocols.mm_paxos_linear import MMPaxosLinear
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos
from rayrdma.protocols.omega import Omega
from rayrdma.protocols.paxos import PaxosTwoPhase
from rayrdma.protocols.preferential_paxos import PreferentialPaxos
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.protocols.robust_backup import RobustBackup
from rayrdma.protocols.views import ViewProtocol

from .aligned_paxos import ALIGNED_PAXOS, l6_one_round_trip
from .ben_or import BEN_OR
from .broadcast import BROADCAST
from .cheap_quorum import CHEAP_QUORUM
from .disk_paxos import DISK_PAXOS
from .fast_paxos import FAST_PAXOS
from .mixed import MIXED_CONSENSUS
from .mm_paxos import MM_PAXOS, MM_PAXOS_LINEAR
from .mm_robust_paxos import MM_ROBUST_PAXOS
from .model import MODEL, delays
from .observation import Check, Observation, Violation
from .omega import OMEGA
from .outcome import OUTCOME, TerminatesIf, needs_trace
from .paxos import PAXOS
from .preferential_paxos import FAST_AND_ROBUST, PREFERENTIAL_PAXOS
from .problems import UnfitScenario
from .protected_memory_paxos import PROTECTED_MEMORY_PAXOS, m7_one_write_a_memory
from .replicated_log import CLIENTS, REPLICATED_LOG
from .robust_backup import ROBUST_BACKUP
from .sometimes import Sometimes
from .unknowns import CannotCheck, guarded
from .views import VIEWS

INVARIANTS: tuple[tuple[type[Protocol], tuple[Check, ...]], ...] = (
    (PaxosTwoPhase, PAXOS),
    (MMPaxos, MM_PAXOS),
    (MMPaxosLinear, MM_PAXOS_LINEAR),
    (FastPaxos, FAST_PAXOS),
    (BenOr, BEN_OR),
    (MixedConsensus, MIXED_CONSENSUS),
    (DiskPaxosTwoPhase, DISK_PAXOS),
    (ProtectedMemoryPaxos, PROTECTED_MEMORY_PAXOS),
    (AlignedPaxos, ALIGNED_PAXOS),
    (ViewProtocol, VIEWS),
    (CheapQuorum, CHEAP_QUORUM),
    (RobustBackup, (*BROADCAST, *ROBUST_BACKUP)),
    (PreferentialPaxos, (*BROADCAST, *ROBUST_BACKUP, *PREFERENTIAL_PAXOS)),
    (FastAndRobust, (*CHEAP_QUORUM, *BROADCAST, *ROBUST_BACKUP, *FAST_AND_ROBUST)),
    (MMRobustPaxos, MM_ROBUST_PAXOS),
    (Omega, OMEGA),
    (ReplicatedLog, REPLICATED_LOG),
)
"""The invariants of each built-in protocol.

A subclass inherits the last entry that matches it, unless its ``checks`` attribute opts out (see `checks_for`).
"""
NEED_SIMULATED_TIME = (delays, m7_one_write_a_memory, l6_one_round_trip, *OMEGA)
HELD, VIOLATED, NOT_RUN = "held", "violated", "not run"
NOT_REACHED = "this run did not reach that state, and `rayrdma explore` demands one that does"


class CheckFailed(ProtocolError):
    """A check has raised an exception or returned an invalid result, which says nothing about the protocol."""


class Checked(NamedTuple):
    """What became of one check in one run.

    Attributes:
        not_run: the reason why the check did not run, or an empty string if it did.
        is_required: whether the run has no verdict without this check.
    """

    check: Check
    violation: Violation | None = None
    not_run: str = ""
    is_required: bool = False

    @property
    def status(self) -> str:
        """`HELD`, `VIOLATED` or `NOT_RUN`."""
        return NOT_RUN if self.not_run else HELD if self.violation is None else VIOLATED


def name_of(check: Check) -> str:
    """Return the name of a check in results."""
    return check.__name__.replace("_", " ")


def checks_for(protocol: type[Protocol]) -> tuple[Check, ...]:
    """Return all checks of ``protocol``.

    They are those of its ``problem``, the rules of the model, the invariants of the built-in protocol that it derives
    from, and the checks in its own class attribute ``checks``. If ``checks`` is ``()`` or lists any of the inherited
    invariants, the protocol is taken to guarantee less than its base class, and the remaining invariants are not
    inherited.
    """
    every = *protocol.problem, *MODEL, *_inherited(protocol), *getattr(protocol, "checks", ())
    return tuple(check for check in every if not isinstance(check, TerminatesIf))


def declared_checks(protocol: type[Protocol]) -> tuple[Check, ...]:
    """Return the checks that a protocol's author has added to those of consensus."""
    own = *protocol.problem, *getattr(protocol, "checks", ())
    return tuple(check for check in own if check not in OUTCOME and not isinstance(check, TerminatesIf))


def demands_trace(protocol: type[Protocol]) -> bool:
    """Return whether a run on Ray must record a trace for the checks that a protocol has declared."""
    return any(map(needs_trace, declared_checks(protocol)))


def reads_whole_trace(protocol: type[Protocol]) -> bool:
    """Return whether a simulated round must keep its trace for a protocol's checks, however long it is."""
    is_conditional = any(isinstance(part, TerminatesIf) for part in protocol.problem)
    return is_conditional or bool(_inherited(protocol)) or demands_trace(protocol)


def has_invariants(protocol: type[Protocol]) -> bool:
    """Return whether a protocol has invariants beyond the consensus properties and the rules of the model."""
    return bool(_inherited(protocol) or declared_checks(protocol))


@lru_cache(maxsize=64)  # a search asks several times in every run
def _invariants_of_base(protocol: type[Protocol]) -> tuple[Check, ...]:
    return next((checks for base, checks in reversed(INVARIANTS) if issubclass(protocol, base)), ())


def _inherited(protocol: type[Protocol]) -> tuple[Check, ...]:
    invariants = _invariants_of_base(protocol)
    own = getattr(protocol, "checks", None)
    promises_less = own is not None and (not own or any(check in invariants for check in own))
    return () if promises_less else invariants


def check(observation: Observation, model: bool = True) -> list[Violation]:
    """Return the first violation of each check that can run. The arguments are those of `run_checks`."""
    return [each.violation for each in run_checks(observation, model) if each.violation is not None]


def run_checks(observation: Observation, model: bool = True) -> list[Checked]:
    """Run every check that can run, and return what became of each check of the protocol.

    Blocking is not a violation, because whether a run had to decide depends on what crashed. If it had to, use
    `rayrdma.laboratory.checks.outcome.termination`.

    Args:
        model: whether to include the rules of the model. They test the engine rather than the protocol, so they
            cover only the beginning of a long simulated round.

    Raises:
        ProtocolError: a check raised an exception or returned an invalid result.
    """
    declared = declared_checks(observation.protocol)
    view = guarded(observation)
    beginning = None
    if model and observation._beginning is not None:
        beginning = replace(observation, trace=observation._beginning, unknown={}, derived={}, ended=False)
    results = []
    for check in checks_for(observation.protocol):
        if not model and check in MODEL:
            continue
        is_declared = check in declared
        if beginning is not None and check in MODEL and not is_declared:
            reason = _why_not_run(check, beginning, is_declared)
            results.append(Checked(check, None, reason) if reason else _evaluate(check, beginning))
            continue
        if reason := _why_not_run(check, observation, is_declared):
            results.append(Checked(check, None, reason, is_declared))
            continue
        try:
            # The checks of a log's clients read only notes, which every run of a log records.
            results.append(_evaluate(check, observation if check in CLIENTS else view))
        except CannotCheck as lack:
            results.append(Checked(check, None, str(lack), is_declared))
    return results


def _why_not_run(check: Check, observation: Observation, is_declared: bool) -> str:
    """Return why a built-in check does not apply to a run, or an empty string if it does."""
    protocol = observation.protocol
    if check is validity and observation.byzantine:
        return "a Byzantine process may propose any value"
    if check is validity and decides_requests(observation):
        return "a log decides requests, not inputs"
    if observation.trace is None and needs_trace(check) and not (is_declared or check in CLIENTS):
        return observation.unknown.get("trace", "the run was not traced")
    if observation.live and check in NEED_SIMULATED_TIME:
        return "only the simulator counts time in delays"
    if observation.links is not None and check in NEED_SIMULATED_TIME:
        return "with links, a trip does not take one delay"
    is_beyond_assumptions = observation.byzantine and not (protocol.byzantine or is_declared)
    # What the clients of a log see is its outcome, which is checked under every fault, as agreement is.
    if is_beyond_assumptions and check in _inherited(protocol) and check not in CLIENTS:
        return f"{protocol.name} assumes that no process is Byzantine"
    return ""


def _evaluate(check: Check, observation: Observation) -> Checked:
    if isinstance(check, Sometimes):
        return Checked(check, None, "" if call_check(check.is_reached, observation) else NOT_REACHED)
    violation = run_check(check, observation)
    # The checks of a built-in log compare the states of its replicas, also across snapshots.
    if check is agreement and violation is None and not issubclass(observation.protocol, ReplicatedLog):
        return Checked(check, None, why := uncompared_decisions(observation), is_required=bool(why))
    return Checked(check, violation)


def call_check(function: Callable[[Observation], Any], observation: Observation) -> Any:
    """Call a check or a predicate, and turn its exceptions into errors that name it."""
    try:
        return function(observation)
    except UnfitScenario:
        raise
    except (Exception, SystemExit) as error:
        raise CheckFailed(
            f"the check {function.__name__} of {observation.protocol.name} raised {describe_protocol_error(error)}"
        ) from error


def run_check(check: Check, observation: Observation) -> Violation | None:
    """Run one check and return its violation, or None if it passed.

    Raises:
        ProtocolError: the check raised an exception or returned an invalid result.
    """
    protocol = observation.protocol
    violation = call_check(check, observation)
    if violation is not None and not isinstance(violation, Violation):
        raise CheckFailed(
            f"the check {check.__name__} of {protocol.name} returned {violation!r}; return a rayrdma.Violation, or None"
        )
    if violation is not None and not protocol.__module__.startswith("rayrdma.") and check in _inherited(protocol):
        why = f"{protocol.name} inherits this invariant; to drop it, list only the invariants that apply in 'checks'"
        return replace(violation, what=f"{violation.what} ({why})")
    return violation
