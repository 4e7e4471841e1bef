"""Replays the two commands that release 0.2.0 has stored for moves out of a pool. No leader logs them any more.

In that release, a large member kept taking calls while its stand-alone actor started from an earlier pickle:

* `CATCH_UP` gave the new actor the calls that the member had served since, or a newer pickle.
* `DIVERT_SESSION` took the place of a call that had to wait for the move, while other callers continued.

Until the new actor had caught up, its epoch was provisional (rule K10 in `rayrdma.framework.storage.journal`).
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

import msgspec

from rayrdma.framework.core.consensus.entries import Outcome
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.executor.follower import Follower
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.serde.calls import error_in
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.outcomes import is_equal_result, method_names
from rayrdma.framework.core.state_machine.verifier import Difference
from rayrdma.model.regions import ENCODE, Record

CATCH_UP = "catch up with the pool"
DIVERT_SESSION = "divert"


class RecordedCall(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A call that a pool's leader has executed.

    Attributes:
        moment: the command's log timestamp and seed; None for a read.
        result: the packed result, a hash of it if it is large, or empty if it need not be compared.
        sent: the digest of the actor's outbox after the call.
        read_key, read_times_ns: a read's source of random numbers and its clock readings. A replay skips reads.
    """

    method: str
    arguments: bytes
    moment: Moment | None
    result: bytes | int
    sent: int
    read_key: bytes = b""
    read_times_ns: Sequence[int] = ()


class CatchUp(Record, frozen=True):
    """The argument of a `CATCH_UP` command.

    Attributes:
        time_ns: the pool's log time. No later command of the actor has an earlier one.
        calls: the calls to repeat.
        state, outbox: the pickled instance and the outbox to install; empty if calls are repeated instead.
    """

    time_ns: int
    calls: Sequence[RecordedCall] = ()
    state: bytes = b""
    outbox: bytes = b""


def replay_diversion(pool: Pool, moment: Moment, actor_id: str) -> None:
    """Replay `DIVERT_SESSION`. The member then rejects transactions, and the pool controller moves it out."""
    if actor_id in pool.records:
        pool.tickets.setdefault(actor_id, {})
    raise pool.reject_call(actor_id)


def replay_catch_up(follower: Follower, machine: ActorMachine, arguments: bytes, stored: Outcome, slot: int) -> bytes:
    """Replay `CATCH_UP`, record a call that behaves differently now, and return the command's stored result."""
    # The verdict is True, the methods that had behaved differently, or None if the command had failed.
    verdict = load(stored.result)
    if verdict is None:
        return stored.result
    catch_up = msgspec.msgpack.decode(arguments, type=CatchUp)
    follower.time = max(follower.time, catch_up.time_ns)
    if catch_up.state:
        actors = follower.import_state(ENCODE((catch_up.state, catch_up.outbox)))
        follower.on_state_replaced(actors)
    different = _repeat_commands(machine, catch_up.calls)
    if different and verdict is True:  # after any other verdict, a later command replaces the state
        names = method_names(type(machine.value).__name__, min(different))
        text = f"replaying {''.join(names) or 'a call'} has another outcome than it had in the actor's pool"
        follower.verifier.differences.setdefault("", Difference(text, slot, (names,) if names else ()))
    return stored.result


def _repeat_commands(machine: ActorMachine, calls: Sequence[RecordedCall]) -> set[str]:
    """Execute the recorded calls that are commands, and return the methods of those that behave differently."""
    different = set()
    for call in calls:
        if call.moment is None:
            continue
        with machine.execution.replaying():
            result = machine.call(call.method, call.arguments, call.moment)
        if not _is_same_result(call.result, result) or machine.outbox.digest() != call.sent:
            different.add(call.method)
    return different


def _is_same_result(recorded: bytes | int, result: bytes) -> bool:
    if isinstance(recorded, int):
        return recorded == int.from_bytes(sha256(result).digest()[:8], "big")
    return not recorded or is_equal_result(recorded, result) or "" != error_in(recorded) == error_in(result)
