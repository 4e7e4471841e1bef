"""Compares replayed commands with their outcomes, on a follower or in a restore (rule E4).

Only the state matters in the end. If a digest shows that it equals the leader's, earlier differences are dropped.
That excuses no later call.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from rayrdma.framework.core.consensus.entries import Outcome
from rayrdma.framework.core.state_machine.outcomes import (
    StateDigester,
    compare_other_results,
    compare_results,
    first_error,
    has_digest,
)
from rayrdma.model.regions import ENCODE, Record
from rayrdma.version import DIGEST_FORMAT

MethodNames: TypeAlias = tuple[str, ...]
"""The methods that one command calls, such as ``("Ledger.add",)``. A transaction has several."""
HAVE_DIGESTS: MethodNames = ("have digests",)
"""Ends an old snapshot's list of the methods whose results vary, unless its release gave their calls no digests."""


class Difference(Record, frozen=True):
    """The first command of an actor that this replica has not reproduced.

    Attributes:
        text: which command differs, and how.
        slot: the command's slot in the log.
        suspects: the commands that ran since the actor's state last matched a digest. One of them is at fault.
        varying: the methods that have returned other results, if nothing else differs and no digest has been compared
            since. The state may then be right.
        culprits: the methods that were in ``varying`` until the state turned out to differ.
        is_disputed: whether the state differs from another replay, and not from the original execution.
    """

    text: str
    slot: int
    suspects: tuple[MethodNames, ...]
    varying: tuple[MethodNames, ...] = ()
    culprits: tuple[MethodNames, ...] = ()
    is_disputed: bool = False


class _Stored(msgspec.Struct, array_like=True):
    """What a snapshot has besides the sessions and the state machine.

    Attributes:
        undigested: by actor id, the commands that no digest has covered, and the id of the replica that replayed them.
    """

    clock_ns: int
    findings: dict[str, str]
    differences: dict[str, Difference]
    varying: list[MethodNames]
    undigested: dict[str, tuple[tuple[MethodNames, ...], bytes]] = {}


_decode = msgspec.msgpack.Decoder(_Stored).decode


class Replayed(NamedTuple):
    """What the replay of a command has done.

    Attributes:
        result: its packed result.
        other_results: its `Execution.other_results`.
        sent: the digest of the messages that its actors have sent so far.
        state: returns the digest of their state.
    """

    result: bytes
    other_results: Sequence[bytes]
    sent: int | None
    state: StateDigester


class Verifier:
    """One replica's record of what it has and has not reproduced. A stand-alone actor has the empty actor id.

    Args:
        own_id: returns a value that no other replica or incarnation has.
    Attributes:
        differences: the actors whose state may differ from the leader's, by actor id.
        exempt: the methods whose results vary, if release b1d32aa9 has listed them in a snapshot. It gave their calls
            no digests, so their results are not compared.
        replayers: for each actor whose latest undigested commands begin in a snapshot, the replica that replayed those.
            Replicas that share a replay cannot confirm each other (E9).
    """

    def __init__(self, own_id: Callable[[], bytes] = bytes) -> None:
        self._own_id = own_id
        self.differences: dict[str, Difference] = {}
        self.exempt: set[MethodNames] = set()
        self.replayers: dict[str, bytes] = {}
        # The commands that each actor has replayed since it last matched a digest. A value is the slot of the audit
        # whose digest, which is still being computed, covers all of those calls.
        self._undigested: dict[str, dict[MethodNames, int | None]] = {}

    def record_call(self, actors: Sequence[str], names: MethodNames) -> None:
        """Record that a command has run on some actors, which makes it a suspect until their next digest.

        A transaction can carry a difference from one actor to the others, so they all get each other's suspects.
        """
        for actor in actors if self.replayers else ():
            if actor not in self._undigested:  # a digest has confirmed the snapshot
                self.replayers.pop(actor, None)
        if len(actors) > 1:
            suspects = [each for actor in actors for each in self._suspects(actor)]
            self._undigested |= {actor: dict.fromkeys(suspects) for actor in actors}
        for actor in actors:
            self._undigested.setdefault(actor, {})[names] = None

    def _suspects(self, actor: str) -> tuple[MethodNames, ...]:
        known = self.differences.get(actor)
        return *(known.suspects if known else ()), *self._undigested.get(actor, ())

    def check(
        self,
        describe: Callable[[], str],
        method: str,
        names: MethodNames,
        stored: Outcome,
        replayed: Replayed,
        actors: Sequence[str],
        slot: int = 0,
        others: Sequence[str] = (),
    ) -> str:
        """Compare a replayed command with its outcome, and update `differences`. Return how its result differs, if so.

        Args:
            describe: returns the command's display name.
            actors: the actors that the outcome's digests cover.
            others: further actors that the command may have changed.
        """
        result, other_results, sent, state = replayed
        is_comparable = stored.format == DIGEST_FORMAT
        self.record_call(actors, names)
        found = result_differs = compare_results(method, stored, result)
        has_returned = not (found and (stored.error or first_error(method, result)))
        found = found or compare_other_results(stored, other_results)
        if has_returned and names in self.exempt:
            found = ""
        if is_comparable and stored.sent is not None and sent != stored.sent:
            found = found or "sends different messages than it did originally"
            has_returned = False
        if is_comparable and stored.state:
            if not has_digest(state, stored.state):
                found = found or "produces a different state than it did originally"
                has_returned = False
            else:
                self.reset(actors)
                actors = ()
        if found:
            self._add(f"replaying {describe()} {found}", slot, (*actors, *others), names, has_returned)
        return result_differs

    def reject_call(self, text: str, slot: int, actors: Sequence[str], names: MethodNames) -> None:
        """Record that the replay of a command has diverged, whatever its result."""
        self.record_call(actors, names)
        self._add(text, slot, actors, names)

    def check_digest(self, actor: str, stored: Outcome, state: StateDigester, slot: int) -> bool:
        """Compare an actor's state with the digest that an `Audit` has logged. Return False if they differ."""
        if stored.format != DIGEST_FORMAT:
            return True
        if has_digest(state, stored.state):
            self.reset((actor,))
            return True
        suspects = " or ".join([*dict.fromkeys(name for each in self._undigested.get(actor, ()) for name in each)][:5])
        self._add(f"replaying {suspects or 'a call'} produces a different state than it did originally", slot, (actor,))
        return False

    def dispute(self, actor: str, slot: int, suspects: Iterable[MethodNames] = ()) -> None:
        """Record that two replays of an actor have differed, so that no replica is known to have its state (E9)."""
        suspects = (*dict.fromkeys((*suspects, *self._suspects(actor))),)
        methods = " or ".join([*dict.fromkeys(name for each in suspects for name in each)][:5])
        text = f"two replays of {methods or 'a call'} produce different states"
        self.differences[actor] = Difference(text, slot, suspects, is_disputed=True)

    def begin_digest(self, actor: str, slot: int) -> None:
        """Record that the audit in a slot takes a digest, which `confirm_digest` will later report as matched."""
        calls = self._undigested.get(actor, {})
        calls |= {names: slot for names, covered_at in calls.items() if covered_at is None}

    def confirm_digest(self, actor: str, slot: int, earlier: Difference | None) -> None:
        """Record that an actor's state matched a digest in a slot at which its difference was ``earlier``.

        That says nothing about the commands since then. They remain suspects, and what they have added still counts.
        """
        if earlier is not None and earlier.varying and self.differences.get(actor) == earlier:
            del self.differences[actor]
        calls = self._undigested.pop(actor, {})
        if later := {names: at for names, at in calls.items() if at is None or at > slot}:
            self._undigested[actor] = later
            self.replayers.pop(actor, None)

    @property
    def is_confirmed(self) -> bool:
        """Whether a digest has matched after each replayed command."""
        return not (self._undigested or self.differences)

    def undigested(self) -> dict[str, tuple[MethodNames, ...]]:
        """Return the commands that each actor without a known difference has replayed since it matched a digest."""
        return {actor: (*calls,) for actor, calls in self._undigested.items() if actor not in self.differences}

    def replayer_of(self, actor: str) -> bytes:
        """Return the id of the replica that has replayed the first of an actor's latest undigested commands."""
        return self.replayers.get(actor) or self._own_id()

    def snapshot(self, clock_ns: int, findings: dict[str, str]) -> bytes:
        """Serialize this record for a snapshot, together with the executor's clock and findings."""
        undigested = {actor: (calls, self.replayer_of(actor)) for actor, calls in self.undigested().items()}
        fields = clock_ns, findings, self.differences, ()
        return ENCODE((*fields, undigested) if undigested else fields)

    def restore(self, data: bytes) -> tuple[int, dict[str, str]]:
        """Load the result of `snapshot`, and return its clock and findings."""
        stored = _decode(data) if data else _Stored(0, {}, {}, [])
        self.differences = stored.differences
        self.exempt = set() if HAVE_DIGESTS in stored.varying else {*stored.varying}
        self._undigested = {actor: dict.fromkeys(calls) for actor, (calls, _) in stored.undigested.items()}
        self.replayers = {actor: replayer for actor, (_, replayer) in stored.undigested.items()}
        return stored.clock_ns, stored.findings

    def forget_calls(self, actors: Iterable[str]) -> None:
        """Stop counting the commands that some actors have replayed so far as suspects."""
        for actor in actors:
            self._undigested.pop(actor, None)

    def _add(
        self, text: str, slot: int, actors: Sequence[str], names: MethodNames = (), may_vary: bool = False
    ) -> None:
        for actor in actors:
            if (known := self.differences.get(actor)) is None:
                suspects = (*self._undigested.get(actor, ()),) or ((names,) if names else ())
                self.differences[actor] = Difference(text, slot, suspects, (names,) if may_vary else ())
            elif known.varying and not may_vary:  # the methods that seemed to vary have changed the state
                self.differences[actor] = replace(known, slot=slot, varying=(), culprits=known.varying)
            elif known.varying and names not in known.varying:
                self.differences[actor] = replace(known, varying=(*known.varying, names))

    def reset(self, actors: Iterable[str]) -> None:
        """Record that these actors have the leader's state, or no longer exist."""
        for actor in actors:
            self.differences.pop(actor, None)
            self._undigested.pop(actor, None)
