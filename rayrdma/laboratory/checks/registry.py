"""Selects the checks that apply to a protocol, and runs them on a finished run."""

from __future__ import annotations

from dataclasses import replace

from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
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
from rayrdma.protocols.omega import Omega
from rayrdma.protocols.paxos import PaxosTwoPhase
from rayrdma.protocols.preferential_paxos import PreferentialPaxos
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.protocols.robust_backup import RobustBackup
from rayrdma.protocols.views import ViewProtocol

from .aligned_paxos import ALIGNED_PAXOS
from .ben_or import BEN_OR
from .broadcast import BROADCAST
from .cheap_quorum import CHEAP_QUORUM
from .disk_paxos import DISK_PAXOS
from .fast_paxos import FAST_PAXOS
from .mixed import MIXED_CONSENSUS
from .mm_paxos import MM_PAXOS, MM_PAXOS_LINEAR
from .model import MODEL
from .observation import Check, Observation, Violation
from .omega import OMEGA
from .outcome import OUTCOME
from .paxos import PAXOS
from .preferential_paxos import FAST_AND_ROBUST, PREFERENTIAL_PAXOS
from .protected_memory_paxos import PROTECTED_MEMORY_PAXOS
from .replicated_log import CLIENTS, REPLICATED_LOG
from .robust_backup import ROBUST_BACKUP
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
    (Omega, OMEGA),
    (ReplicatedLog, REPLICATED_LOG),
)
"""The invariants of each built-in protocol.

A subclass inherits the last entry that matches it, unless its ``checks`` attribute opts out (see `checks_for`).
"""


def checks_for(protocol: type[Protocol]) -> tuple[Check, ...]:
    """Return the checks that apply to a traced run of ``protocol``.

    They are the consensus properties, the rules of the model, the invariants of the built-in protocol that it derives
    from, and the checks in its own class attribute ``checks``. If ``checks`` is ``()`` or lists any of the inherited
    invariants, the protocol is taken to guarantee less than its base class, and the remaining invariants are not
    inherited.
    """
    return (*OUTCOME, *MODEL, *_inherited(protocol), *getattr(protocol, "checks", ()))


def has_invariants(protocol: type[Protocol]) -> bool:
    """Return whether a protocol has invariants beyond the consensus properties and the rules of the model."""
    return bool(_inherited(protocol) or getattr(protocol, "checks", ()))


def _inherited(protocol: type[Protocol]) -> tuple[Check, ...]:
    invariants = next((checks for base, checks in reversed(INVARIANTS) if issubclass(protocol, base)), ())
    own = getattr(protocol, "checks", None)
    promises_less = own is not None and (not own or not set(own).isdisjoint(invariants))
    return () if promises_less else invariants


def check(observation: Observation, model: bool = True) -> list[Violation]:
    """Run all applicable checks and return the first violation of each. An empty list means that the run passed.

    Without a trace, only the outcome can be checked. Blocking is not a violation, because whether a run had to decide
    depends on what crashed. If it had to, use `rayrdma.laboratory.checks.outcome.termination`.

    Args:
        model: whether to check the rules of the model too. They test the simulator rather than the protocol.

    Raises:
        ProtocolError: a check raised an exception or returned an invalid result.
    """
    checks = [check for check in _applicable_checks(observation) if model or check not in MODEL]
    return [violation for check in checks if (violation := run_check(check, observation)) is not None]


def run_check(check: Check, observation: Observation) -> Violation | None:
    """Run one check and return its violation, or None if it passed.

    Raises:
        ProtocolError: the check raised an exception or returned an invalid result.
    """
    protocol = observation.protocol
    try:
        violation = check(observation)
    except Exception as error:
        raise ProtocolError(
            f"the check {check.__name__} of {protocol.name} raised {describe_protocol_error(error)}"
        ) from error
    if violation is not None and not isinstance(violation, Violation):
        raise ProtocolError(
            f"the check {check.__name__} of {protocol.name} returned {violation!r}; return a rayrdma.Violation, or None"
        )
    if violation is not None and not protocol.__module__.startswith("rayrdma.") and check in _inherited(protocol):
        why = f"{protocol.name} inherits this invariant; to drop it, list only the invariants that apply in 'checks'"
        return replace(violation, what=f"{violation.what} ({why})")
    return violation


def check_names(observation: Observation) -> list[str]:
    """Return the names of the checks that `check` applies to this run."""
    return [check.__name__.replace("_", " ") for check in _applicable_checks(observation)]


def _applicable_checks(observation: Observation) -> tuple[Check, ...]:
    if observation.trace is None:
        return (*OUTCOME, *CLIENTS) if observation.protocol.clients else OUTCOME
    if observation.byzantine and not observation.protocol.byzantine:
        # The protocol does not tolerate Byzantine processes, so its own invariants need not hold.
        return (*OUTCOME, *MODEL)
    return checks_for(observation.protocol)
