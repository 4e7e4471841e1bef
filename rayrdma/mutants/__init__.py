"""Mutants: known bugs of each protocol, stored as one .diff file per protocol. The checks must catch every harmful one.

If a mutant reports that its snippet does not occur exactly once, the protocol's source has changed. Find the mutant by
name in the protocol's .diff file, copy the new source lines into its hunk, and reintroduce the bug in them.
"""

from __future__ import annotations

from pathlib import Path
from types import ModuleType

from rayrdma.model.protocol import Protocol
from rayrdma.protocols import PROTOCOLS, broadcast, paxos, preferential_paxos, robust_backup, transmission, views
from rayrdma.replication.consensus import leader, log, reads, requests, serving, sessions, snapshots, state, waits
from rayrdma.replication.harness import replicated_log
from rayrdma.replication.harness.reconfiguration import MovingLog
from rayrdma.replication.harness.replicated_log import ReplicatedLog

from .mutant import Mutant


def known(protocol: type[Protocol], *parts: ModuleType) -> list[Mutant]:
    """Read a protocol's mutants from its .diff file in this package. ``parts`` are other modules they may change."""
    return Mutant.read(Path(__file__).with_name(f"{protocol.name.replace('-', '_')}.diff"), protocol, parts)


LOG = sessions, snapshots, reads, requests, state, waits, leader, log, serving
MUTANTS: tuple[Mutant, ...] = (
    *known(PROTOCOLS["paxos"]),
    *known(PROTOCOLS["fast-paxos"]),
    *known(PROTOCOLS["disk-paxos"]),
    *known(PROTOCOLS["protected-memory-paxos"]),
    *known(PROTOCOLS["aligned-paxos"], paxos),
    *known(PROTOCOLS["mm-paxos"], paxos),
    *known(PROTOCOLS["mm-paxos-optimal"], paxos),
    *known(PROTOCOLS["pbft"], views),
    *known(PROTOCOLS["fab"], views),
    *known(PROTOCOLS["cheap-quorum"]),
    *known(PROTOCOLS["robust-backup-paxos"], broadcast, transmission),
    *known(PROTOCOLS["preferential-paxos"], broadcast, transmission, robust_backup),
    *known(PROTOCOLS["fast-and-robust"], broadcast, transmission, robust_backup, preferential_paxos),
    *known(ReplicatedLog, *LOG),
    *known(MovingLog, *LOG, replicated_log),
)
"""All mutants, grouped by protocol. Within a protocol, harmful mutants come before harmless ones."""
