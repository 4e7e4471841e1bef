"""What a finished run is held against: the registry of protocols with their invariants."""

from __future__ import annotations

from dataclasses import replace

from rayrdma.model.errors import ProtocolError
from rayrdma.model.protocol import Protocol
from rayrdma.model.tasks import describe
from rayrdma.protocols.aligned_paxos import AlignedPaxos
from rayrdma.protocols.ben_or import BenOr
from rayrdma.protocols.cheap_quorum import CheapQuorum
from rayrdma.protocols.disk_paxos import DiskPaxosTwoPhase
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.protocols.fast_paxos import FastPaxos
from rayrdma.protocols.mixed_consensus import MixedConsensus
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.protocols.omega import Omega
from rayrdma.protocols.paxos import PaxosTwoPhase
from rayrdma.protocols.preferential_paxos import PreferentialPaxos
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.protocols.robust_backup import RobustBackup
from rayrdma.protocols.views import ViewProtocol
from rayrdma.replication.harness.replicated_log import ReplicatedLog

from .aligned_paxos import ALIGNED_PAXOS
from .ben_or import BEN_OR
from .broadcast import BROADCAST
from .cheap_quorum import CHEAP_QUORUM
from .disk_paxos import DISK_PAXOS
from .fast_paxos import FAST_PAXOS
from .mixed import MIXED_CONSENSUS
from .mm_paxos import MM_PAXOS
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
"""The invariants of each protocol, and of what is derived from it, unless that has its own here, further down, or says
itself what it promises."""


def checks_for(protocol: type[Protocol]) -> tuple[Check, ...]:
    """What a traced run of ``protocol`` is held against.

    These are the promises of consensus, the rules of the model, the invariants of the library's protocol that it
    derives from, and those that it names itself in a class attribute ``checks``. If some of the library's are among
    these, or if it names none at all, ``()``, it promises less: nothing else is inherited.
    """
    return (*OUTCOME, *MODEL, *_inherited(protocol), *getattr(protocol, "checks", ()))


def has_invariants(protocol: type[Protocol]) -> bool:
    """Whether more can be wrong with it than what its processes decide."""
    return bool(_inherited(protocol) or getattr(protocol, "checks", ()))


def _inherited(protocol: type[Protocol]) -> tuple[Check, ...]:
    invariants = next((checks for base, checks in reversed(INVARIANTS) if issubclass(protocol, base)), ())
    own = getattr(protocol, "checks", None)
    promises_less = own is not None and (not own or not set(own).isdisjoint(invariants))
    return () if promises_less else invariants


def check(observation: Observation, model: bool = True) -> list[Violation]:
    """What is wrong with a run: the first violation of each check; empty if it is a good one.

    Without a trace only the outcome can be checked. A run that blocked violates nothing: whether it had to
    decide depends on what crashed, and `rayrdma.checks.outcome.termination` says it where it had to.

    Without ``model`` the rules of the model are left out: they hold the simulator rather than the protocol.

    Raises:
        ProtocolError: a check itself fails.
    """
    checks = [check for check in _apply(observation) if model or check not in MODEL]
    return [violation for check in checks if (violation := ask(check, observation)) is not None]


def ask(check: Check, observation: Observation) -> Violation | None:
    """What one check says of a run.

    Raises:
        ProtocolError: it fails itself.
    """
    protocol = observation.protocol
    try:
        violation = check(observation)
    except Exception as error:
        raise ProtocolError(f"the check {check.__name__} of {protocol.name} raised {describe(error)}") from error
    if violation is not None and not isinstance(violation, Violation):
        raise ProtocolError(
            f"the check {check.__name__} of {protocol.name} returned {violation!r}; return a rayrdma.Violation, or None"
        )
    if violation is not None and not protocol.__module__.startswith("rayrdma.") and check in _inherited(protocol):
        why = f"{protocol.name} inherits this promise; if it promises less, it says what in 'checks'"
        return replace(violation, what=f"{violation.what} ({why})")
    return violation


def check_names(observation: Observation) -> list[str]:
    """The names of the checks that `check` holds this run against."""
    return [check.__name__.replace("_", " ") for check in _apply(observation)]


def _apply(observation: Observation) -> tuple[Check, ...]:
    if observation.trace is None:
        return (*OUTCOME, *CLIENTS) if observation.protocol.clients else OUTCOME
    if observation.byzantine and not observation.protocol.byzantine:
        return (*OUTCOME, *MODEL)  # nothing more is promised, and its invariants are not to be expected
    return checks_for(observation.protocol)
