"""Stored batches: the leader records the outcome of each command, and a restore verifies its replay against them.

Invariant:
    V1  A replay is reported if its exception, result or resulting state differs from the acknowledged execution.

Every result is checked. A state digest costs time in proportion to the state, so only small states get one, and only
within a time budget: after every call if the actor is rarely called, and every few milliseconds under full load.

The state machine is either one stand-alone actor or a *pool*, which hosts many pooled actors and keeps a record for
each.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.consensus.entries import Batch, Command, read_batch
from rayrdma.replication.consensus.interface import REFUSE
from rayrdma.replication.consensus.outages import Outages
from rayrdma.replication.consensus.sessions import Sessions
from rayrdma.replication.pools.member_record import MemberRecord
from rayrdma.replication.pools.member_table import EXECUTE_TIMEOUT_S
from rayrdma.replication.pools.pool_machine import TRANSACTION, Pool
from rayrdma.replication.serde.state import is_smaller
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.methods import READ_ONLY_MARKER
from rayrdma.replication.state_machine.outcomes import (
    Outcome,
    ReplayComparison,
    call_name,
    first_error,
    outcome_of,
    read_outcomes,
    state_digest,
)

MAX_DIGESTED_STATE_BYTES = 1 << 16
DIGEST_TIME_DIVISOR = 50
"""A leader spends at most 1 / DIGEST_TIME_DIVISOR of its time on state digests."""
MAX_DIGEST_BURST_NS = 20_000_000
"""The cap on unused digest time that can accumulate. It lets every call of a short burst get a digest."""
NO_ACTOR_ID = ""
"""The placeholder actor id for calls that address no single pooled actor: transactions, and stand-alone actors."""


class StoredBatch(Record, frozen=True):
    """A batch of commands with their outcomes, as it is stored. Releases up to 5ff93e9 stored the bare `Batch`.

    Attributes:
        batch: the encoded `Batch`.
        outcomes: an entry for each executed command; None if the command ran no actor code.
        took_s: an upper bound on how long the batch took to apply, in whole seconds.
    """

    batch: bytes
    outcomes: Sequence[Outcome | None]
    took_s: int = 0


_read_stored = msgspec.msgpack.Decoder(Batch | StoredBatch).decode


def read_stored_batch(data: bytes) -> tuple[Batch, StoredBatch | None]:
    """Decode a stored batch, and its outcomes if the release that stored it recorded them."""
    stored = _read_stored(data)
    return (read_batch(stored.batch), stored) if isinstance(stored, StoredBatch) else (stored, None)


class _Call(NamedTuple):
    """A command that runs actor code, as opposed to a pool's bookkeeping or a refusal.

    Attributes:
        actor_id: the id of the pooled actor that is called, or `NO_ACTOR_ID`.
        method: the method's name, without the ``@actor_id`` suffix.
        members: the pooled actors that the command addresses, each with the method that is called.
    """

    actor_id: str
    method: str
    members: Sequence[tuple[MemberRecord, str]] = ()


def _parse_actor_call(machine: ActorMachine | Pool, method: str, arguments: bytes) -> _Call | None:
    if not isinstance(machine, Pool):
        return None if method == REFUSE else _Call(NO_ACTOR_ID, method)
    called, addressed, origin = method.rpartition("@")
    if not addressed and method != TRANSACTION:
        return None
    named = [(origin, called)] if addressed else [call[1:3] for call in load(arguments)[0][0]]
    members = [(record, name) for each, name in named if (record := machine.records.get(each)) and not record.leaves]
    if not members:
        return None
    return _Call(origin, called, members) if addressed else _Call(NO_ACTOR_ID, method, members)


def _digest(machine: ActorMachine | Pool, call: _Call) -> int:
    """Return a digest of the actors that a command addresses, except pooled primitives, which run no user code."""
    if not isinstance(machine, Pool):
        return machine.digest()
    total = 0
    for record, _ in call.members:
        if not machine.classes[record.key].ready_made:
            member = machine.load_member(record.origin)
            assert member is not None
            machine.markers.start_call(record.origin, "the pickling of its state", EXECUTE_TIMEOUT_S)
            try:
                digest = member.digest()
            finally:
                machine.markers.end_call()
            total = digest if len(call.members) == 1 else (31 * total + digest) % (1 << 64)
    return total


class OutcomeRecorder:
    """Collects the outcomes of the commands that a replica executes.

    Args:
        leads: returns whether the replica is the leader. Only a leader computes state digests.
        clock: returns a monotonic time in nanoseconds.
    """

    def __init__(
        self, sessions: Sessions, machine: ActorMachine | Pool, leads: Callable[[], bool], clock: Callable[[], int]
    ) -> None:
        self._sessions, self._machine, self._is_leader, self._clock = sessions, machine, leads, clock
        self._outcomes: list[Outcome | None] = []
        # The digest budget is a fixed share of the time since this instant. Each digest moves the instant forward.
        self._budget_start_ns = -math.inf
        sessions.on_executed = self._add

    def _add(self, method: str, arguments: bytes, result: bytes) -> None:
        call = _parse_actor_call(self._machine, method, arguments)
        # There is no outcome if the command ran no actor code, or if this replica deferred it instead of executing it.
        # A read may be logged only to keep its order, so its result need not be reproducible.
        reads = not isinstance(self._machine, Pool) and hasattr(
            getattr(type(self._machine.value), method, None), READ_ONLY_MARKER
        )
        if call is None or reads or any(record.deferred for record, _ in call.members):
            self._outcomes.append(None)
        else:
            self._outcomes.append(outcome_of(call.method, result, self._sample(call)))

    def _sample(self, call: _Call) -> int:
        began = self._clock()
        if began < self._budget_start_ns or not self._is_leader() or not self._is_digestible(call):
            return 0
        digest = state_digest(partial(self._digest_if_small, call))
        took = self._clock() - began
        unused_since = max(self._budget_start_ns, began - MAX_DIGEST_BURST_NS * DIGEST_TIME_DIVISOR)
        self._budget_start_ns = unused_since + took * DIGEST_TIME_DIVISOR
        return digest

    def _is_digestible(self, call: _Call) -> bool:
        if isinstance(self._machine, Pool):
            awake, suspects = self._machine.loaded, self._machine.markers.suspects
            runs_here = all(record.origin in awake and record.origin not in suspects for record, _ in call.members)
            return runs_here and sum(record.size for record, _ in call.members) < MAX_DIGESTED_STATE_BYTES
        # Skip primitives, because they run no user code.
        return not type(self._machine.value).__module__.startswith("rayrdma.")

    def _digest_if_small(self, call: _Call) -> int:
        machine, limit = self._machine, MAX_DIGESTED_STATE_BYTES
        # ``sessions.size`` is an estimate that grows with every call's arguments, so measure before giving up.
        if isinstance(machine, ActorMachine) and self._sessions.size >= limit and not is_smaller(machine.value, limit):
            return 0
        return _digest(machine, call)

    def stored_batch(self, batch: bytes, took_s: int) -> bytes:
        """Return the batch that has just been applied, with its outcomes, as an encoded `StoredBatch`."""
        outcomes, self._outcomes = self._outcomes, []
        return ENCODE(StoredBatch(batch, outcomes, took_s))


class Replay:
    """Applies stored batches, and compares each command's behaviour with its stored outcome.

    If a pooled actor cannot execute a command in this process, the pool defers the command in the actor's record. The
    stored outcome is added to that record, so that it is checked when the command is finally executed.

    Attributes:
        unverified: by call name, the first error of each method that raised in an old batch without stored outcomes.
    """

    def __init__(self, sessions: Sessions, machine: ActorMachine | Pool, kind: str) -> None:
        self._sessions, self._machine, self._class_name = sessions, machine, kind
        self._comparisons: defaultdict[str, ReplayComparison] = defaultdict(ReplayComparison)
        self._non_isolated: set[str] = set()  # the ids of actors whose commands may have changed other actors
        # The remaining stored outcomes of the current batch, in reverse order; None if the batch has no outcomes.
        self._expected: list[Outcome | None] | None = None
        self.unverified: dict[str, str] = {}
        sessions.on_executed = self._compare

    def apply(self, slot: int, batch: Batch, stored: StoredBatch | None) -> None:
        """Apply the next batch, and compare its commands with the outcomes in ``stored``, if there are any."""
        self._expected = None if stored is None else [*reversed(stored.outcomes)]
        self._sessions.apply(slot, batch)

    @property
    def time(self) -> int:
        """The log time of the last batch, in nanoseconds."""
        return self._sessions.time

    @property
    def outages(self) -> Outages:
        """The most recent periods in which the actor could not serve calls, as of the last batch."""
        return self._sessions.outages

    def describe(self, batch: Batch) -> str:
        """Return the names of up to three calls in a batch that is about to be applied, for an error message."""
        commands = (request for request in batch.requests if isinstance(request, Command))
        calls = filter(None, (_parse_actor_call(self._machine, each.method, each.arguments) for each in commands))
        return " or ".join([*dict.fromkeys(map(self._name, calls))][:3]) or "a call"

    def differences(self) -> dict[str, str]:
        """Return a description of each actor's first unresolved replay difference, by actor id."""
        alive = self._machine.records if isinstance(self._machine, Pool) else {}
        return {
            actor_id: comparison.difference
            for actor_id, comparison in self._comparisons.items()
            if comparison.difference
            and (actor_id == NO_ACTOR_ID or actor_id in alive or actor_id in self._non_isolated)
        }

    def _compare(self, method: str, arguments: bytes, result: bytes) -> None:
        stored = self._expected.pop() if self._expected else None
        if (call := _parse_actor_call(self._machine, method, arguments)) is None:
            return
        if call.actor_id and (record := call.members[0][0]).deferred:
            known = read_outcomes(record.outcomes)
            record.outcomes = ENCODE([*known, *[None] * (len(record.deferred) - len(known) - 1), stored])
        elif stored is not None:
            isolated = not call.members or bool(call.actor_id and not call.members[0][0].social)
            if not isolated:
                self._non_isolated.add(call.actor_id)
            state = partial(_digest, self._machine, call)
            self._comparisons[call.actor_id].add(self._name(call), call.method, stored, result, state, isolated)
        elif self._expected is None and (error := first_error(call.method, result)):
            self.unverified.setdefault(self._name(call), error)

    def _name(self, call: _Call) -> str:
        names = [f"{call_name(record.kind, method)} of {record.name!r}" for record, method in call.members[:3]]
        if call.method == TRANSACTION and not call.actor_id and names:
            return f"the transaction with {', '.join(names)}"
        return names[0] if names else call_name(self._class_name, call.method)
