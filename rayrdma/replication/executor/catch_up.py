"""The `CATCH_UP` command, which brings a new stand-alone actor up to date with the pooled actor that it replaces.

The new actor starts from a pickle of the member, and repeats the calls that the member has served since. If every
result and every message is the same, no caller can distinguish the two, even if a method is not deterministic. Reads
are repeated too for that reason. Otherwise the digests of the two final states must be equal, or else the member's
final state is installed. Both of those take time in proportion to the state.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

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
        result: the packed result; empty if it was too large to record.
        sent: the digest of the actor's outbox after the call.
    """

    method: str
    arguments: bytes
    moment: Moment | None
    result: bytes
    sent: int


class CatchUp(Record, frozen=True):
    """The argument of a `CATCH_UP` command.

    Attributes:
        time_ns: the pool's log time. No later command of the actor has an earlier one.
        calls: the calls to repeat.
        digest: the digest that the state must have after the calls; 0 if it is not compared.
        state, outbox: the pickled instance and the outbox to install; empty if calls are repeated instead.
    """

    time_ns: int
    calls: Sequence[RecordedCall] = ()
    state: bytes = b""
    outbox: bytes = b""
    digest: int = 0


read_catch_up: Callable[[bytes], CatchUp] = msgspec.msgpack.Decoder(CatchUp).decode


def repeat_calls(machine: ActorMachine, calls: Sequence[RecordedCall], with_reads: bool) -> set[str]:
    """Execute recorded calls, and return the methods of those that behave differently.

    Args:
        with_reads: whether to repeat reads. A later replay must not, because a read may depend on the current time.
    """
    execution, different = machine.execution, set()
    with execution.replaying():
        for call in calls:
            if call.moment is not None or with_reads:
                execution.clock_ns = 0
                result = machine.call(call.method, call.arguments, call.moment or READ_MOMENT)
                if not (_is_same(call.result, result) and machine.outbox.digest() == call.sent):
                    different.add(call.method)
    return different


def _is_same(recorded: bytes, result: bytes) -> bool:
    return not recorded or is_equal_result(recorded, result) or "" != error_in(recorded) == error_in(result)
