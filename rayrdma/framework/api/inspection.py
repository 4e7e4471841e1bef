"""Looks at an actor's calls and state, and acts on its calls. These are functions, so that they hide no method."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from msgspec import msgpack
from msgspec.structs import replace
from ray.exceptions import GetTimeoutError

from rayrdma.framework.api.call_targets import ActorWrapper
from rayrdma.framework.api.handle import Handle
from rayrdma.framework.api.unblocking import end_blocking_call, was_ended
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.sessions.abandoned_calls import seconds_until
from rayrdma.framework.core.consensus.interface import SHOW_CALLS, SHOW_STATE, TICK
from rayrdma.framework.core.coroutines.named_calls import MAX_ID_CHARS, MAX_KEEP_S
from rayrdma.framework.core.coroutines.protocol import ForgetCalls, Tick, results_poll
from rayrdma.framework.core.inspection.records import CANCELLED, CANCELLING, CallFrame, CallInfo
from rayrdma.framework.core.inspection.state import StateView
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.core.state_machine.context import forbid_in_method
from rayrdma.framework.directory.lookup import find_lost, find_running, find_unstored
from rayrdma.framework.directory.namespaces import resolve_namespace
from rayrdma.framework.directory.pool_registry import describe_running_actors
from rayrdma.framework.hosting.status_collection import collect_blocked_calls
from rayrdma.framework.outside.step_context import forbid_own_actor
from rayrdma.framework.replica.blocked_leader import RunningCall
from rayrdma.framework.spec.lost_names import forget_name
from rayrdma.framework.spec.names import full_name
from rayrdma.model.errors import UsageError, require_flags
from rayrdma.system.steady_clock import monotonic

__all__ = [
    "CallFrame",
    "CallInfo",
    "StateView",
    "UnknownCall",
    "call_result",
    "cancel_call",
    "describe_call",
    "forget_calls",
    "list_calls",
    "show_state",
    "stop_actor",
]

T = TypeVar("T")
TIMEOUT_S = 5.0
FAILOVER_TIMEOUT_S = 60.0
"""How long `cancel_call` waits for the next leader, after it has ended one that a call blocked."""
RETAINED_CALLS = 1_000
PAGE_CALLS = 200
"""How many calls one read describes. Other calls wait meanwhile."""


class UnknownCall(UsageError, LookupError):
    """The actor has no call or task with this id. It may have ended, or its result may have expired."""


def list_calls(actor: Handle | str, *, retained: int = RETAINED_CALLS, timeout: float = TIMEOUT_S) -> list[CallInfo]:
    """Return an actor's waiting calls and tasks, its last 100 uncollected failures, and its retained calls.

    The oldest comes first. The actor keeps working meanwhile, so the entries are from slightly different times.
    If an async method or a task has blocked the actor for 5 seconds, only its entry has a location.

    Args:
        actor: the actor's handle, or the name of a running actor.
        retained: how many finished calls with a ``call_id`` to list, counted from the newest.
        timeout: the seconds to wait for each response.
    Raises:
        GetTimeoutError: the actor does not respond.
    """
    if not (type(retained) is int and 0 <= retained < 1 << 63):
        raise UsageError(f"retained must be a number of calls, such as 1000, not {retained!r:.60}")
    reader = _Reader(actor, timeout)
    try:
        listed = _read_calls(reader, retained)
    except GetTimeoutError:
        # A call that never yields keeps all reads waiting, and that is when the operator needs its id.
        if not (listed := collect_blocked_calls(reader.router.ref.name, retained)):
            raise
    return sorted(listed, key=lambda call: call.started or call.ended or math.inf)


def _read_calls(reader: _Reader, retained: int) -> list[CallInfo]:
    ids = [*dict.fromkeys(reader.query(list[str], "ids", retained) or ())]
    calls: list[CallInfo] = []
    parts: set[str] = set()
    for start in range(0, len(ids), PAGE_CALLS):
        page = [each for each in ids[start : start + PAGE_CALLS] if each not in parts]
        described, their_parts = reader.query(tuple[list[CallInfo], list[str]], "page", *page) or ([], [])
        calls += described
        parts.update(their_parts)
    return reader.with_versions([call for call in calls if call.id not in parts])


def describe_call(
    actor: Handle | str, call_id: str, *, variables: bool = False, timeout: float = TIMEOUT_S
) -> CallInfo:
    """Return one call or task with its stack, its traceback or the text of its result.

    Args:
        actor: the actor's handle, or the name of a running actor.
        call_id: an id from `list_calls`, or the name of a task.
        variables: whether to include the variables of each frame. They may hold secrets.
        timeout: the seconds to wait for each response.
    Raises:
        UnknownCall: the actor has no such call.
    """
    reader = _Reader(actor, timeout)
    return reader.with_versions([reader.details(call_id, bool(variables))])[0]


def call_result(actor: Handle | str, call_id: str, *, timeout: float | None = None) -> Any:
    """Wait for the call with this ``call_id``, and return its result or raise its error. Any job can do that.

    Args:
        actor: the actor's handle, or the name of a running actor.
        call_id: the id that the call's ``options`` have set.
        timeout: the seconds to wait for the call's end. None waits indefinitely.
    Raises:
        UnknownCall: no such call was made, or its result has expired.
        GetTimeoutError: the call is still waiting, and continues.
    """
    deadline = None if timeout is None else monotonic() + timeout
    reader = _Reader(actor, None if timeout is None else max(timeout, TIMEOUT_S))

    def wait(router: CallRouter) -> bytes:
        found = reader.query(tuple[int, bytes], "result", _checked(call_id))
        if found is None:
            raise UnknownCall(
                f"{reader.name!r} keeps no result for {call_id!r}: it has expired or was forgotten, or no call had "
                "this call_id; rayrdma calls lists the ids"
            )
        ticket, result = found
        if not result:
            remaining_s = seconds_until(deadline)
            try:
                router.ref.wait(results_poll([ticket]), math.inf if remaining_s is None else remaining_s)
            except GetTimeoutError:
                raise GetTimeoutError(
                    f"the call {call_id!r} is still waiting, and continues; ask again later"
                ) from None
        return result

    while not (result := reader.router.with_recovery(wait, repeatable=True)):
        pass  # the call has just ended, so the next read has its result
    return unpack(result)


def cancel_call(actor: Handle | str, call_id: str, *, force: bool = False, timeout: float = TIMEOUT_S) -> CallInfo:
    """Cancel a waiting call or task, and the tasks, steps and ``.remote()`` calls that it awaits without a shield.

    The coroutine gets ``asyncio.CancelledError``, so its ``finally`` blocks run. Its earlier changes remain.

    If the call blocks the actor for all of ``timeout``, the leader is killed, and the next one cancels the call at its
    latest ``await``. That includes a task which the call has started and which is the one that blocks, even if it is
    shielded. A blocking call that has not awaited anything is refused, and its method's name can serve as its id.
    Calls with equal arguments are refused too, for 30 seconds. A ``@rayrdma.read`` method cannot be ended in this way.

    Args:
        actor: the actor's handle, or the name of a running actor.
        call_id: an id from `list_calls`, or the name of a task.
        force: whether to cancel it again if it is being cancelled, which interrupts its cleanup.
        timeout: the seconds to wait for each response.
    Returns:
        The call, with the state "cancelled"; or "cancelling" while its cleanup waits; or "finished" or "failed" if it
        has ended first or has caught the cancellation.
    Raises:
        UnknownCall: the actor has no such call, or a blocking call has ended too soon to tell whether it took effect.
    """
    require_flags(force=force)
    reader = _Reader(actor, timeout)
    try:
        return _cancel_through_log(reader, call_id, force, timeout)
    except GetTimeoutError:
        if (blocking := end_blocking_call(reader.name, call_id, force)) is None:
            raise
        return _confirm_failover(reader, call_id, force, blocking, timeout)


def _cancel_through_log(reader: _Reader, call_id: str, force: bool, timeout: float) -> CallInfo:
    """Cancel a call of an actor that responds."""
    call = reader.details(call_id, False)
    if call.ended is not None or (call.state == CANCELLING and not force):
        return call
    try:
        state = reader.router.call(TICK, Tick(cancel_id=call.id).args, {}, timeout, False)
    except GetTimeoutError:
        raise GetTimeoutError(f"{reader.name!r} has not confirmed the cancellation; check with rayrdma calls") from None
    return reader.query(CallInfo, "details", call.id, False) or replace(call, state=state or "finished")


def _confirm_failover(reader: _Reader, call_id: str, force: bool, blocking: RunningCall, timeout: float) -> CallInfo:
    """Wait until the next leader has ended a call that blocked the previous one, and return that call."""
    deadline = monotonic() + FAILOVER_TIMEOUT_S
    while monotonic() < deadline:
        try:
            if blocking.marker.task:  # a read could overtake the task's cancellation, but no command can
                reader.router.call(TICK, Tick().args, {}, timeout, False)
            call = reader.query(CallInfo, "details", call_id, False)
        except GetTimeoutError:
            # The next leader may still be starting. It may also have run the call again before it had the strike.
            current = end_blocking_call(reader.name, call_id, force, blocking)
            if current is not None and current.work != blocking.work:  # a leader ends this call before it runs others
                return _unrecorded_call(reader, call_id, blocking)
            blocking = current or blocking
        else:
            if call is None:
                return _unrecorded_call(reader, call_id, blocking)
            # If the call has reached an ``await`` before the kill, it may still be waiting.
            is_untouched = call.ended is None and call.state != CANCELLING
            return _cancel_through_log(reader, call_id, force, timeout) if is_untouched else call
    raise GetTimeoutError(f"{reader.name!r} has not confirmed the cancellation; check with rayrdma calls")


def _unrecorded_call(reader: _Reader, call_id: str, blocking: RunningCall) -> CallInfo:
    """Return a call that no longer blocks the actor, and whose outcome the actor cannot show."""
    if not was_ended(reader.name, blocking):
        raise UnknownCall(
            f"{call_id!r} no longer blocks {reader.name!r}, but may have finished before it could be cancelled; "
            "its caller has the outcome, and rayrdma show has the state"
        )
    return CallInfo(call_id, CANCELLED, "")


def forget_calls(
    actor: Handle | str,
    call_ids: str | Iterable[str] | None = None,
    *,
    older_than: float | None = None,
    timeout: float = TIMEOUT_S,
) -> int:
    """Drop the kept results of calls with a ``call_id``, and return their number. This works in a full actor too.

    A later call with a forgotten id runs again, so forget only ids that no caller will repeat.

    Args:
        actor: the actor's handle, or the name of a running actor.
        call_ids: one id, or several. Those that the actor does not keep are ignored.
        older_than: instead of ids, forget every call that has ended at least this many seconds ago.
        timeout: the seconds to wait for each response.
    Raises:
        UsageError: one of the ``call_ids`` is still running. Nothing is forgotten then.
    """
    request = _selected_calls(call_ids, older_than)
    reader = _Reader(actor, timeout)
    if reader.query(list[str], "named", "") is None:  # an actor without an event loop has no calls, and takes no tick
        return 0
    try:
        return int(reader.router.call(TICK, Tick(forget_calls=request).args, {}, timeout, False))
    except GetTimeoutError:
        raise GetTimeoutError(f"{reader.name!r} has not confirmed what it forgot; check with rayrdma calls") from None


def _selected_calls(call_ids: object, older_than: object) -> ForgetCalls:
    if (call_ids is None) == (older_than is None):
        raise UsageError("pass either the call ids to forget or older_than; older_than=0 forgets all finished calls")
    if call_ids is not None:
        is_collection = isinstance(call_ids, Iterable) and not isinstance(call_ids, str | bytes)
        return ForgetCalls([*map(_checked, call_ids if is_collection else [call_ids])])  # type: ignore[call-overload]
    if not (isinstance(older_than, int | float) and 0 <= older_than <= MAX_KEEP_S):
        raise UsageError(f"older_than must be from 0 to {MAX_KEEP_S:,.0f} seconds, not {older_than!r:.60}")
    return ForgetCalls(min_age_ns=int(older_than * 1e9))


def show_state(actor: Handle | str, attribute: str = "", *, timeout: float = TIMEOUT_S) -> StateView:
    """Return a bounded view of an actor's state. It runs none of the actor's code, not even a ``__repr__``.

    Args:
        actor: the actor's handle, a primitive, or the name of a running actor.
        attribute: the part to show, such as ``"orders"`` or ``"orders['a-17'].items[0]"``. Empty shows the instance.
        timeout: the seconds to wait for the response.
    Raises:
        UsageError: the state has no such part.
    """
    return msgpack.decode(_Reader(actor, timeout).read(SHOW_STATE, str(attribute)), type=StateView)


def stop_actor(actor: Handle | str, *, delete: bool = False) -> str:
    """Stop an actor or a pool. A stored one keeps its data, from which its next use restores it.

    Args:
        actor: the actor's handle, or the name of a running or lost actor. `Status.name` has that of an unnamed one.
        delete: whether to delete the stored data too, as `Handle.stop` does.
    Returns:
        The place in which the actor's data remain; empty if there is none.
    """
    require_flags(delete=delete)
    if isinstance(actor, str) and _free_lost_name(actor):
        return ""
    handle = _handle_of(actor)
    if isinstance(actor, str) and handle._spec.storage is not None and handle._info.method_suffix:
        # A job without the storage path may have taken the name while the pool was not running. Stop that actor.
        handle = Handle(find_unstored(handle._info.name) or handle._info)
    storage = handle._spec.storage
    Handle.stop(handle, delete=delete)
    return "" if delete or storage is None else storage.display_path


def _free_lost_name(actor: str) -> bool:
    """Let a name be taken again if its actor was lost by accident, and return whether it was."""
    forbid_in_method("inspect or stop an actor")
    namespace, name = resolve_namespace(actor)
    qualified = full_name(namespace, name)
    if (lost := find_lost(qualified)) is None or find_running(qualified, name) is not None:
        return False
    forget_name(qualified, lost.actor_id)
    return True


def _handle_of(actor: object) -> Handle:
    forbid_in_method("inspect or stop an actor")
    if isinstance(actor, str):
        namespace, name = resolve_namespace(actor)
        # A restore would run the actor without its job's environment, and looking must change nothing (N4).
        ref = find_running(full_name(namespace, name), name)
        if ref is None:
            raise UsageError(
                f"no running actor is named {actor!r}; there are {describe_running_actors()}; "
                "start stored ones with rayrdma resume"
            )
        actor = Handle(ref)
    if isinstance(actor, ActorWrapper):
        actor = getattr(actor, "_actor", None)
    if not isinstance(actor, Handle):
        raise UsageError(f"a {type(actor).__name__} is no replicated actor; pass its name, or use rayrdma.get_actor")
    forbid_own_actor(actor._origin)
    return actor


def _checked(call_id: object) -> str:
    is_text = isinstance(call_id, str) and call_id.encode(errors="replace").decode() == call_id
    if not (is_text and 0 < len(str(call_id)) <= MAX_ID_CHARS):
        raise UnknownCall(f"{call_id!r:.60} is not an id; pass a string of 1 to {MAX_ID_CHARS} characters")
    return str(call_id)


class _Reader:
    """Sends the built-in reads to one actor."""

    def __init__(self, actor: object, timeout: float | None) -> None:
        self.router = _handle_of(actor)._router
        self.name = self.router.ref.name
        self._timeout = timeout
        if self.router.ref.spec.is_pool:
            raise UsageError(f"{self.name!r} is a pool; name one of its actors, which rayrdma status lists")

    def read(self, method: str, *args: Any) -> bytes:
        """Return the result of a read. Unlike `CallRouter.call`, never repeat it as a command."""
        deadline = None if self._timeout is None else monotonic() + self._timeout

        def attempt(router: CallRouter) -> Any:
            return router.call_once(method, args, {}, router.wait_for_remote_calls(seconds_until(deadline)), False)

        return self._in_time(lambda: bytes(self.router.with_recovery(attempt, True, self._timeout)))

    def _in_time(self, request: Callable[[], T]) -> T:
        try:
            return request()
        except GetTimeoutError:
            raise GetTimeoutError(
                f"{self.name!r} has not responded in {self._timeout:g} s; rayrdma status shows what blocks it"
            ) from None

    def query(self, kind: type[T], *args: Any) -> T | None:
        """Return the result of a query of `SHOW_CALLS`."""
        optional: Any = kind | None
        return msgpack.decode(self.read(SHOW_CALLS, *args), type=optional)  # type: ignore[no-any-return]

    def details(self, call_id: str, has_variables: bool) -> CallInfo:
        """Return the call with an id, or else the task with that name."""
        call = self.query(CallInfo, "details", _checked(call_id), has_variables)
        if call is None and (ids := self.query(list[str], "named", call_id)):
            if len(ids) > 1:
                raise UsageError(f"{len(ids):,} tasks are named {call_id!r}; pass an id, such as {ids[0]} or {ids[1]}")
            call = self.query(CallInfo, "details", ids[0], has_variables)
        if call is None:
            raise UnknownCall(
                f"{self.name!r} has no call or task {call_id!r}; it may have ended or expired, "
                "and rayrdma calls lists the others"
            )
        return call

    def with_versions(self, calls: list[CallInfo]) -> list[CallInfo]:
        """Give the present version to the calls that wait, unless they run older code."""
        if calls:
            self._in_time(lambda: self.router.read_version(self._timeout))
        present = self.router.ref.spec.present.version
        return [call if call.version or call.ended else replace(call, version=present) for call in calls]
