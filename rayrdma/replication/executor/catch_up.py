"""The `CATCH_UP` command, which brings a new stand-alone actor up to date with the pooled actor that it replaces.

The new actor starts from a pickle of the member, and repeats the calls that the member has served since. If every
result and every message is the same, no caller can distinguish the two, even if a method is not deterministic. Reads
are repeated too for that reason, with their original random numbers and clock readings. If anything differs, a newer
pickle of the member is installed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import sha256

import msgspec

from rayrdma.model.regions import Record
from rayrdma.replication.consensus.interface import READ_MOMENT, Moment
from rayrdma.replication.serde.calls import error_in
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.outcomes import is_equal_result


class RecordedCall(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A call that a pool's leader has executed.

    Attributes:
        moment: the command's log timestamp and seed; None for a read.
        result: the packed result, its `hash_result` if it is large, or empty if it need not be compared.
        sent: the digest of the actor's outbox after the call.
        read_key, read_times_ns: the secret of a read's random numbers, and the times that it has read from the clock.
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


read_catch_up: Callable[[bytes], CatchUp] = msgspec.msgpack.Decoder(CatchUp).decode


def repeat_calls(machine: ActorMachine, calls: Sequence[RecordedCall], with_reads: bool) -> set[str]:
    """Execute recorded calls, and return the methods of those that behave differently.

    Args:
        with_reads: whether to repeat reads. A later replay must not, because it may run in another environment.
    """
    execution, different = machine.execution, set()
    with execution.replaying():
        for call in calls:
            if call.moment is not None or with_reads:
                execution.clock_ns = 0
                result = _repeat(machine, call)
                if not (_is_same(call.result, result) and machine.outbox.digest() == call.sent):
                    different.add(call.method)
    return different


def _repeat(machine: ActorMachine, call: RecordedCall) -> bytes:
    if call.moment is not None:
        return machine.call(call.method, call.arguments, call.moment)
    with machine.execution.repeatable_read(call.read_key, [*call.read_times_ns]):
        return machine.call(call.method, call.arguments, READ_MOMENT)


def hash_result(result: bytes) -> int:
    """Return what is recorded of a large packed result. Equal values can have different pickles, and so hashes."""
    return int.from_bytes(sha256(result).digest()[:8], "big")


def _is_same(recorded: bytes | int, result: bytes) -> bool:
    if isinstance(recorded, int):
        return recorded == hash_result(result)
    return not recorded or is_equal_result(recorded, result) or "" != error_in(recorded) == error_in(result)
