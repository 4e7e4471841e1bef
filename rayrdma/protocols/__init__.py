"""The protocols, one algorithm per file, and their registry by command-line name.

Notation used throughout: n processes, of which at most f_P (or f) fail, and m memories, of which at most f_M crash. A
message takes one delay and a memory operation takes two. Omega is the failure detector that eventually reports the same
correct leader to all processes. P19 is "The Impact of RDMA on Agreement" (PODC 2019), and P18 is "Passing Messages
while Sharing Memory" (PODC 2018).
"""

from __future__ import annotations

from rayrdma.model.protocol import Protocol

from .aligned_paxos import AlignedPaxos
from .ben_or import BenOr
from .cheap_quorum import CheapQuorum
from .disk_paxos import DiskPaxos, DiskPaxosTwoPhase
from .fab import FaB
from .fast_and_robust import FastAndRobust
from .fast_paxos import FastPaxos
from .hybrid_ben_or import HybridBenOr, HybridBenOrCommonCoin
from .hybrid_ben_or_registers import HybridBenOrRegisters
from .mixed_consensus import MixedConsensus
from .mm_broadcast import MMBroadcast
from .mm_paxos import MMPaxos, MMPaxosOptimal
from .mm_paxos_linear import MMPaxosLinear
from .mm_robust_paxos import MMRobustPaxos
from .naive import NAIVE
from .paxos import Paxos, PaxosTwoPhase
from .pbft import PBFT
from .preferential_paxos import PreferentialPaxos
from .protected_memory_paxos import ProtectedMemoryPaxos
from .robust_backup import RobustBackupPaxos

PROTOCOLS: dict[str, type[Protocol]] = {
    protocol.name: protocol
    for protocol in (
        Paxos,
        PaxosTwoPhase,
        FastPaxos,
        DiskPaxos,
        DiskPaxosTwoPhase,
        ProtectedMemoryPaxos,
        AlignedPaxos,
        PBFT,
        FaB,
        CheapQuorum,
        RobustBackupPaxos,
        PreferentialPaxos,
        FastAndRobust,
        BenOr,
        HybridBenOr,
        HybridBenOrCommonCoin,
        HybridBenOrRegisters,
        MixedConsensus,
        MMPaxos,
        MMPaxosOptimal,
        MMPaxosLinear,
        MMBroadcast,
        MMRobustPaxos,
    )
}


NAMED = PROTOCOLS | {protocol.name: protocol for protocol in NAIVE}
"""Every protocol that the command line accepts, including the deliberately incorrect ones in `naive`."""
