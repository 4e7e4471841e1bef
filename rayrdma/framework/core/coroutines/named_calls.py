"""The replicated record of the calls whose id a caller has chosen, with their results.

Rules:
    N1  Every suspended call and background task has an id that is the same on all replicas, and after a restore or an
        upgrade. It is the chosen one, or else it contains the call's ticket or the task's number.
    N2  Whoever repeats a chosen id gets the first call's result or error. Another method or other arguments are
        refused, and a refusal does not use the id up. The call has no caller that could cancel it: each caller waits
        with a ticket of its own. Only ``cancel_call`` ends it: by its id, or through the last call that waits for it.
    N3  The result is part of the state until its time has passed. Only ``forget_calls`` drops it earlier.
    N4  Looking changes nothing, logs nothing, and costs what it shows. A failure that no caller collects is logged once
        with its traceback, and is listed and counted. Tracebacks are not part of any digest.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from enum import Enum
from heapq import heapify, heappop, heappush
from types import FunctionType
from typing import Any

import msgspec
from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import CALL_ID, KEEP_SECONDS
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.core.serde.digest import decompose_part, digest
from rayrdma.framework.core.serde.enum_members import split_flags
from rayrdma.framework.core.serde.records import chosen_fields
from rayrdma.framework.core.serde.references import Reference, follows
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import Record

CALL_PREFIX, TASK_PREFIX = "@call-", "@task-"
STEP_ID_PREFIX = "@step-"
"""Start the ids that rayrdma assigns. A chosen id cannot start with their first character."""
MAX_ID_CHARS = 256
DEFAULT_KEEP_S = 86_400.0
MAX_KEEP_S = 100 * 365 * DEFAULT_KEEP_S
RECORD_BYTES = 100
"""What a call counts towards the size of the state, besides its id and its result."""


class NamedCall(Record, frozen=True):
    """A call with a chosen id.

    Attributes:
        arguments: the first of their `fingerprints`.
        result: the packed result; empty until the call has finished.
    """

    ticket: int
    method: str
    arguments: int
    began_ns: int
    keep_ns: int
    ended_ns: int = 0
    result: bytes = b""


class NamedCalls(msgspec.Struct, array_like=True):
    """An actor's calls with chosen ids.

    Attributes:
        calls: by id, in the order in which they began.
        running: the ids of the unfinished ones, by ticket.
        expiries: a heap of the finished ones: the log time from which each may be dropped, and its id.
        size: what all of them count towards the size of the state, in bytes.
    """

    calls: dict[str, NamedCall] = {}
    running: dict[int, str] = {}
    expiries: list[tuple[int, str]] = []
    size: int = 0

    def copy(self) -> NamedCalls:
        """Return a copy that later commands do not change."""
        return NamedCalls(self.calls.copy(), self.running.copy(), self.expiries.copy(), self.size)

    def is_repeat(self, call_id: str, method: str, fingerprints: Iterable[int]) -> bool:
        """Return whether this call has been made before. Raise UsageError if another one has its id."""
        first = self.calls.get(call_id)
        if first is not None and (first.method != method or first.arguments not in fingerprints):
            difference = " with other arguments" if first.method == method else ""
            raise UsageError(
                f"the call id {call_id!r} belongs to a call of {first.method}{difference}; "
                "repeat that call exactly, or choose another id"
            )
        return first is not None

    def begin(self, call_id: str, call: NamedCall) -> None:
        """Record a new call."""
        if call_id in self.calls:
            raise InvariantBroken("N2: a call id is used a second time")
        self.calls[call_id] = call
        self.running[call.ticket] = call_id
        self.size += RECORD_BYTES + len(call_id)

    def finish(self, ticket: int, result: bytes, time_ns: int) -> None:
        """Keep the result of a running call."""
        call_id = self.running.pop(ticket)
        call = self.calls[call_id] = replace(self.calls[call_id], ended_ns=time_ns, result=result)
        heappush(self.expiries, (time_ns + call.keep_ns, call_id))
        self.size += len(result)

    @property
    def next_expiry_ns(self) -> float:
        """The log time from which `expire` drops a call."""
        return self.expiries[0][0] if self.expiries else math.inf

    def expire(self, time_ns: int) -> None:
        """Drop the calls whose time has passed."""
        while self.next_expiry_ns <= time_ns:
            _, call_id = heappop(self.expiries)
            self._drop(call_id)

    def ended_by(self, time_ns: int) -> list[str]:
        """Return the ids of the calls that had finished at this log time."""
        return [call_id for call_id, call in self.calls.items() if call.result and call.ended_ns <= time_ns]

    def forget(self, call_ids: Iterable[str]) -> int:
        """Drop the calls with these ids, and return their number. Raise UsageError, and drop none, if one runs."""
        known = [call_id for call_id in dict.fromkeys(call_ids) if call_id in self.calls]
        for call_id in known:
            if not self.calls[call_id].result:  # a repeat of its id would run beside it
                raise UsageError(
                    f"nothing was forgotten, because the call {call_id!r} is still running; wait for its end, "
                    "or end it with rayrdma cancel or cancel_call"
                )
        for call_id in known:
            self._drop(call_id)
        self.expiries = [(time_ns, call_id) for time_ns, call_id in self.expiries if call_id in self.calls]
        heapify(self.expiries)
        return len(known)

    def _drop(self, call_id: str) -> None:
        self.size -= RECORD_BYTES + len(call_id) + len(self.calls.pop(call_id).result)

    def id_of(self, ticket: int) -> str:
        """Return the id of an unfinished call (N1)."""
        return self.running.get(ticket) or f"{CALL_PREFIX}{ticket}"

    def ticket_of(self, call_id: str) -> int:
        """Return the ticket that an id stands for, or 0."""
        return self.calls[call_id].ticket if call_id in self.calls else number_in(call_id, CALL_PREFIX)


def number_in(call_id: str, prefix: str) -> int:
    """Return the number in an id that rayrdma has assigned with this prefix, or 0."""
    digits = call_id.removeprefix(prefix)
    return int(digits) if digits != call_id and digits.isdecimal() else 0


def id_options(call_id: object, keep_seconds: object) -> dict[str, Any]:
    """Return the keyword arguments that carry these options of a call. Raise UsageError if one is invalid."""
    keep_seconds = DEFAULT_KEEP_S if keep_seconds is None else keep_seconds
    is_text = type(call_id) is str and call_id.encode(errors="replace").decode() == call_id
    if not (is_text and 0 < len(str(call_id)) <= MAX_ID_CHARS and str(call_id)[0] != CALL_PREFIX[0]):
        raise UsageError(
            f"call_id must be a string of 1 to {MAX_ID_CHARS} characters that does not start with @, "
            f"such as 'order-17', not {call_id!r:.60}"
        )
    if not (isinstance(keep_seconds, int | float) and 0 < keep_seconds <= MAX_KEEP_S):
        raise UsageError(f"keep_seconds must be above 0 and at most {MAX_KEEP_S:,.0f}, not {keep_seconds!r:.60}")
    return {CALL_ID: call_id, KEEP_SECONDS: float(keep_seconds)}


def fingerprints(args: Any, kwargs: dict[str, Any]) -> Iterator[int]:
    """Yield a hash of a call's arguments that is the same for equal ones from another job, cluster or release.

    The one that follows is what rayrdma up to 0.5.0 has stored, which depends on the release of the user's classes.
    """
    try:
        if follows(rules.PICKLES_BY_NAME):
            yield digest([[*args], kwargs], _open_by_meaning)
        yield digest([[*args], kwargs], _open_argument)
    except Exception as error:
        raise UsageError(f"the arguments of a call with an id cannot be compared: {error}; pass plain data") from None


def _open_by_meaning(part: Any) -> tuple[str, Any]:
    cls = type(part)
    if issubclass(cls, Enum) and isinstance(part._value_, int):  # auto() passes numbers on to other members
        flags, unnamed_bits = split_flags(part) or ([part], 0)
        return "member", [cls, unnamed_bits, *sorted(each._name_ or "" for each in flags)]
    if (chosen := chosen_fields(part)) is not None:
        return "record", [cls, chosen]
    return _open_argument(part)


def _open_argument(part: Any) -> tuple[str, Any]:
    if type(part) is dict:  # the order of its keys does not count
        return "set", [dict, *part.items()]
    if type(part) is FunctionType and "<" in part.__qualname__:  # a digest has only a function's name
        raise TypeError(f"{part.__qualname__} is a lambda or a nested function")
    if isinstance(part, Reference):  # each ray.put gives the same value another name
        return "reference", [part.index, unpack(part.answer)]
    if str(type(part).__module__).startswith("rayrdma.") and hasattr(type(part), "_receiver"):
        return "handle", [part._origin]  # the rest of a handle says where its actor runs
    return decompose_part(part)
