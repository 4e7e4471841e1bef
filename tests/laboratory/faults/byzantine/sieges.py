"""What each Byzantine-tolerant protocol withstands: f attackers of any kinds, crashed memories, any asynchrony."""

from __future__ import annotations

import random
from dataclasses import dataclass

from rayrdma.laboratory.faults.byzantine import attacks_on
from rayrdma.laboratory.faults.byzantine.tampering import backup_of
from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.simulator.kernel import World
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE
from rayrdma.model.signatures import MAX_CACHED_VERIFICATIONS
from rayrdma.protocols import PBFT, CheapQuorum, FaB, FastAndRobust, PreferentialPaxos, RobustBackupPaxos
from rayrdma.protocols.broadcast import MAX_MESSAGES_PER_ORIGIN, book_of, origin_budget_bytes
from rayrdma.protocols.robust_backup import RobustBackup
from tests.fuzz import Run

from .attacks import attack, lawless

TRACED = 0.2
"""In how many of the schedules the invariants are checked too; the outcome always is."""


@dataclass(frozen=True)
class Siege:
    """One row: a protocol at its bound."""

    protocol: type[Protocol]
    n: int
    m: int
    f: int
    schedules: int = 40

    def __str__(self) -> str:
        return f"{self.protocol.name} under attack, n={self.n} m={self.m}, {self.f} Byzantine"

    def run(self, seed: int, instance: int = 0, world: World | None = None) -> Run:
        """One run, each attacker with an attack of its own; in half of them a minority of the memories crashes."""
        rng = random.Random(f"{self}/{seed}")
        behaviours = rng.choices(attacks_on(self.protocol), k=self.f)
        dead = rng.sample(range(self.m), (self.m - 1) // 2) if self.m and rng.random() < 0.5 else ()
        crashes = [Crash(memory=number, at=rng.randrange(30)) for number in dead]
        faults = [*lawless(seed, self.n, behaviours), *crashes]
        return attack(
            self.protocol,
            self.n,
            self.m,
            seed + instance,
            faults,
            instance=instance,
            world=world,
            trace=rng.random() < TRACED,
        )

    def verdict(self, seed: int, outcome: Run) -> str:
        """``decided``, or what is wrong with it. Cheap Quorum may abort."""
        if violations := outcome.violations():
            return f"violated {violations[0]}"
        if not outcome.kernel.quiescent and self.m:
            return "wrong: it did not come to an end"
        if issubclass(self.protocol, RobustBackup | FastAndRobust) and (grown := overgrown(outcome)):
            return f"wrong: {grown}"
        undecided = outcome.observation.undecided.values()
        if self.protocol is CheapQuorum:
            undecided = [why for why in undecided if "it aborted" not in why]
        return "wrong: it blocked" if undecided or (outcome.kernel.undecided() and not self.m) else "decided"


def overgrown(outcome: Run) -> str:
    """What of a correct process an attacker made grow beyond its bounds, if anything."""
    for own in outcome.kernel._protocols:
        process = own.process
        if process.id in outcome.observation.byzantine:
            continue
        transmitter = backup_of(own).transmitter
        links = transmitter.links
        within = {
            "pages": all(len(page) <= MAX_MESSAGES_PER_ORIGIN for page in links.pages),
            "messages": all(used <= origin_budget_bytes(process.n) for used in links._delivered_bytes),
            "book": len(ENCODE(links.pages)) <= process.regions[book_of(process.id)].register_bytes,
            "peers": all(len(peer.waiting) + len(peer.right) <= MAX_MESSAGES_PER_ORIGIN for peer in transmitter.peers),
            "signatures": len(process.signatures._known) <= MAX_CACHED_VERIFICATIONS,
        }
        for what, holds in within.items():
            if not holds:
                return f"the {what} of p{process.id} grew beyond their bounds"
    return ""


SIEGES: tuple[Siege, ...] = (
    Siege(PBFT, 4, 0, 1),
    Siege(PBFT, 7, 0, 2),
    Siege(FaB, 6, 0, 1),
    Siege(FaB, 11, 0, 2),
    Siege(CheapQuorum, 3, 3, 1),
    Siege(CheapQuorum, 5, 5, 2),
    *(
        Siege(protocol, 2 * f + 1, 3, f, schedules=40 if f == 1 else 10)
        for protocol in (RobustBackupPaxos, PreferentialPaxos, FastAndRobust)
        for f in (1, 2)
    ),
)
