"""Preferential Paxos (P19, section 4.3): Robust Backup(Paxos) that prefers inputs with stronger evidence.

The *evidence* comes from an aborted run of Cheap Quorum. It is the leader's signature on the value or, better, a
*unanimity proof*: that signed value, countersigned by all n processes.

Assumes: the same as Robust Backup(Paxos), of which it is an instance: n >= 2 f_P + 1.

Claims: weak Byzantine agreement, and the *priority decision lemma*: the decision is one of the f_P+1 inputs with the
highest priority. The lemma holds because every process waits for n - f_P inputs, and so misses at most f_P.

The set-up phase, in which processes exchange inputs, runs inside Robust Backup and not before it. The value that a
process adopts is therefore verified against the inputs that it received, and a Byzantine process cannot make Paxos
propose an arbitrary value.

Invariants, among correct processes: those of Robust Backup(Paxos), and
    P1  all processes receive the same set-up message from a given sender (I1 of `broadcast`: no equivocation).
    P2  an adopted value is among the f_P+1 inputs with the highest priority.
"""

from __future__ import annotations

from rayrdma.model.process import Process
from rayrdma.model.regions import ENCODE, Record, Value

from .broadcast import max_byzantine
from .cheap_quorum import Evidence, is_leader_value, is_valid_copy
from .paxos import Paxos
from .robust_backup import RobustBackup
from .sizes import MAX_PROPOSAL_BYTES, check_fits, fits

TOP, MIDDLE, BOTTOM = 2, 1, 0
"""The priorities of an input: with a unanimity proof, with only the leader's signature, and with neither."""


class Preference(Record, frozen=True):
    """An input value, with the evidence that Cheap Quorum may have decided it."""

    value: Value
    evidence: Evidence


class SetUp(Record, frozen=True):
    """The message in which a process announces its input."""

    preference: Preference


def priority(process: Process, preference: Preference) -> int:
    """Return an input's priority. The receiver computes it by verifying the evidence, and trusts no claim about it."""
    value = ENCODE(preference.value)
    proof, leaders = preference.evidence.proof, preference.evidence.leaders
    copies = proof.signed.value if proof is not None else ()
    # Each copy in a proof also contains the leader's signature.
    signed = [found for found in (leaders, *(copy.value for copy in copies)) if found is not None]
    if not any(ENCODE(found.value) == value and is_leader_value(process, found) for found in signed):
        return BOTTOM
    unanimous = len(copies) == process.n and all(
        ENCODE(copy.value.value) == value and is_valid_copy(process, copy, owner) for owner, copy in enumerate(copies)
    )
    return TOP if unanimous else MIDDLE


class PriorityPaxos(Paxos):
    """Paxos on the highest-priority input among n - f. It tolerates only crashes unless it runs in `RobustBackup`."""

    name = "priority-paxos"
    messages = (*Paxos.messages, SetUp)

    async def lead(self, preference: Preference) -> None:
        self.process.broadcast(SetUp(preference))
        await super().lead(await self.adopt())

    async def adopt(self) -> Value:
        """Wait for n - f inputs, and return the value with the highest priority. The lowest sender id wins a tie."""
        process = self.process
        need = self.inputs_needed()
        best: tuple[int, int, Preference] | None = None
        for _ in range(need):
            sender, message = await process.receive(SetUp, quorum=need)
            found = (self.rank(message.preference), -sender, message.preference)
            best = found if best is None else max(best, found, key=lambda each: each[:2])
        assert best is not None
        process.note("adopt", best[2])
        return best[2].value

    def inputs_needed(self) -> int:
        """Return how many inputs to wait for: n - f, because Byzantine processes may never send theirs."""
        return self.process.n - max_byzantine(self.process.n)

    def rank(self, preference: Preference) -> int:
        return priority(self.process, preference)


class PreferentialPaxos(RobustBackup):
    """One process of Preferential Paxos. A value passed to `propose` has no evidence, and so the lowest priority."""

    name = "preferential-paxos"
    of = PriorityPaxos
    inputs = Preference

    def acceptable(self, value: Preference) -> bool:
        return fits(value.value) and fits(value, MAX_PROPOSAL_BYTES * 2 * (self.process.n + 2))

    async def propose(self, value: Value) -> None:
        check_fits(value)
        await self.run(Preference(value, Evidence(leaders=None, proof=None)))
