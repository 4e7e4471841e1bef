"""Mutants: known bugs of each protocol, stored as one .diff file per protocol. The checks must catch every harmful one.

If a mutant reports that its snippet does not occur exactly once, the protocol's source has changed. Find the mutant by
name in the protocol's .diff file, copy the new source lines into its hunk, and reintroduce the bug in them.
"""

from __future__ import annotations

from pathlib import Path
from types import ModuleType

from rayrdma.framework.core.consensus import leader, log, reads, requests, serving, sessions, snapshots, state, waits
from rayrdma.laboratory.log_harness import replicated_log
from rayrdma.laboratory.log_harness.reconfiguration import MovingLog
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import (
    PROTOCOLS,
    broadcast,
    mm_paxos,
    paxos,
    preferential_paxos,
    robust_backup,
    transmission,
    views,
)

from .mutant import Mutant


def load_mutants(protocol: type[Protocol], *parts: ModuleType) -> list[Mutant]:
    """Read a protocol's mutants from its .diff file in this package. ``parts`` are other modules they may change."""
    return Mutant.read(Path(__file__).with_name(f"{protocol.name.replace('-', '_')}.diff"), protocol, parts)


LOG_MODULES = sessions, snapshots, reads, requests, state, waits, leader, log, serving
MUTANTS: tuple[Mutant, ...] = (
    *load_mutants(PROTOCOLS["paxos"]),
    *load_mutants(PROTOCOLS["fast-paxos"]),
    *load_mutants(PROTOCOLS["disk-paxos"]),
    *load_mutants(PROTOCOLS["protected-memory-paxos"]),
    *load_mutants(PROTOCOLS["aligned-paxos"], paxos),
    *load_mutants(PROTOCOLS["mm-paxos"], paxos),
    *load_mutants(PROTOCOLS["mm-paxos-optimal"], paxos),
    *load_mutants(PROTOCOLS["mm-paxos-linear"], paxos, mm_paxos),
    *load_mutants(PROTOCOLS["pbft"], views),
    *load_mutants(PROTOCOLS["fab"], views),
    *load_mutants(PROTOCOLS["cheap-quorum"]),
    *load_mutants(PROTOCOLS["robust-backup-paxos"], broadcast, transmission),
    *load_mutants(PROTOCOLS["preferential-paxos"], broadcast, transmission, robust_backup),
    *load_mutants(PROTOCOLS["fast-and-robust"], broadcast, transmission, robust_backup, preferential_paxos),
    *load_mutants(PROTOCOLS["mm-robust-paxos"], transmission),
    *load_mutants(ReplicatedLog, *LOG_MODULES),
    *load_mutants(MovingLog, *LOG_MODULES, replicated_log),
)
"""All mutants, grouped by protocol. Within a protocol, harmful mutants come before harmless ones."""
