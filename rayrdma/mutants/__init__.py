"""The known mistakes in each protocol, a file a protocol. Checks that let one of them pass are none.

If a mutant says that its lines are not in the text once, that text has changed: copy the new lines into the hunk with
that name in the protocol's .diff, and make the mistake in them again.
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
from rayrdma.replication.pools import sessions as pool_sessions

from .mutant import Mutant


def known(protocol: type[Protocol], *parts: ModuleType) -> list[Mutant]:
    """The mistakes in the protocol's file beside this one."""
    return Mutant.read(Path(__file__).with_name(f"{protocol.name.replace('-', '_')}.diff"), protocol, parts)


LOG = sessions, pool_sessions, snapshots, reads, requests, state, waits, leader, log, serving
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
"""Protocol by protocol; of each first those that do harm."""
