"""Transactions: atomic calls to several actors of one pool.

A *pool* is one log and one set of processes that many small actors share. A *stand-alone* actor has its own.
"""

from __future__ import annotations

from typing import Any

import ray

from rayrdma.actors.objects.api.call_targets import resolve_call_target
from rayrdma.actors.objects.api.handle import Handle, Method
from rayrdma.actors.objects.directory.recovery import ACTOR_GONE_ERRORS, can_restore
from rayrdma.actors.objects.refs.actor_ref import ActorRef
from rayrdma.actors.objects.refs.pooled_ref import PooledRef
from rayrdma.model.errors import UsageError
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import TRANSACTION
from rayrdma.replication.serde.calls import unpack
from rayrdma.replication.state_machine.context import in_replicated_method


def transaction(*calls: Any, timeout: float | None = None) -> list[Any]:
    """Execute calls to actors of one pool atomically, as in ``transaction((a.take, 3), (b.put, 3))``.

    No caller sees the effects of only some of the calls. If one call raises an exception, the transaction raises it, no
    actor is changed, and no message is sent.

    Args:
        *calls: the calls, in order. Each is a tuple of a method and its arguments, or a `functools.partial` if it needs
            keyword arguments. A primitive supports the same methods here as in `send`.
        timeout: the seconds to wait for the results. None waits indefinitely.
    Returns:
        A list with the result of each call, in order.
    Raises:
        UsageError: the actors are not all in one pool; a call is not a supported actor method; or the caller is a
            replicated method, which can call the actors of its pool directly.
        GetTimeoutError: the timeout has expired. The transaction may still be executed afterwards.
    """
    if in_replicated_method():
        raise UsageError("a replicated method is already a transaction over its pool. Call the actors directly.")
    parts = [_parse_call(call) for call in calls]
    if not parts:
        return []
    handles = [handle for handle, *_ in parts]
    for handle in handles:
        handle._router.wait_for_ray_calls()
    handles[0]._router.probe_if_idle(timeout)
    # If the handles seem to be in different pools, their pool may have been restored while some of them still refer to
    # its old processes. Refresh them before giving up.
    if _first_outside_pool(handles) is not None:
        for handle in handles:
            if can_restore(handle._info):
                handle._router.locate(timeout)
    if (outsider := _first_outside_pool(handles)) is not None:
        raise _outside_pool_error(outsider._info, handles[0]._info)
    first, packed = handles[0]._info, []
    assert isinstance(first, PooledRef)
    for handle, method, args, kwargs in parts:
        info = handle._info
        packed.append((info.name, info.spec.origin, method, info.spec.pack(args, kwargs)))
    while True:
        try:
            return [unpack(response) for response in first.pool.call(TRANSACTION, packed, timeout=timeout)]
        # Instead of executing the transaction, the leader has moved or stopped one of the actors. Retry, to get an
        # error that names that actor.
        except NotHere:
            continue
        except ACTOR_GONE_ERRORS as error:
            handles[0]._router.recover(first, error, repeatable=False)


together = transaction
"""The former name of `transaction`."""


def _first_outside_pool(handles: list[Handle]) -> Handle | None:
    """Return the first handle whose actor is stand-alone or in another pool than the first; None if there is none."""
    birth = handles[0]._info.spec.birth
    return next((h for h in handles if not isinstance(h._info, PooledRef) or h._info.spec.birth != birth), None)


def _outside_pool_error(outsider: ActorRef, first: ActorRef) -> UsageError:
    """Return the error for an actor that is stand-alone, or in another pool than the transaction's first actor."""
    if isinstance(outsider, PooledRef):
        cause = f"{first.name!r} is in another pool. Create both with the same pool= and storage path"
        cause += " (unnamed actors have none)"
    else:
        cause = "it is stand-alone. Create all the actors with the same pool= and storage path"
        cause += " (if it was moved out of its pool, use rayrdma.send instead)"
    return UsageError(f"{outsider.name!r} is not in the pool of this transaction: {cause}.")


def _parse_call(call: Any) -> tuple[Handle, str, tuple[Any, ...], dict[str, Any]]:
    """Split one argument of `transaction` into a handle, a method name, arguments and keyword arguments.

    Arguments that are ObjectRefs are replaced by their values.
    """
    method, *rest = call if isinstance(call, tuple | list) and call else (call,)
    method, args, kwargs = resolve_call_target(method, tuple(rest), {})
    if not isinstance(method, Method):
        raise UsageError(
            "transaction takes actor methods with their arguments, as in transaction((a.take, 3), (b.put, 3)), not "
            f"{call!r:.60}"
        )
    return (
        method._handle,
        method._name,
        tuple(map(_resolve_object_ref, args)),
        {name: _resolve_object_ref(each) for name, each in kwargs.items()},
    )


def _resolve_object_ref(argument: Any) -> Any:
    return ray.get(argument) if isinstance(argument, ray.ObjectRef) else argument
