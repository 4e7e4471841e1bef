"""Transactions: atomic calls to several actors of one pool."""

from __future__ import annotations

from typing import Any, cast

from rayrdma.framework.api.call_targets import resolve_call_target
from rayrdma.framework.api.handle import Handle, Method
from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS, can_restore
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import PooledRef, PoolRef
from rayrdma.framework.caller.sessions.object_arguments import fetch_arguments
from rayrdma.framework.core.consensus.interface import TRANSACTION
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.core.state_machine.context import in_replicated_method
from rayrdma.model.errors import UsageError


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
    first_ref = handles[0]._info
    for handle in handles:
        handle._router.wait_for_remote_calls()
    handles[0]._router.probe_if_idle(timeout)
    # If the handles seem to be in different pools, their pool may have been restored while some of them still refer to
    # its old processes. Refresh them until none changes, because the pool may be restored again meanwhile.
    refs, previous = [handle._info for handle in handles], None
    while len({ref.spec.birth for ref in refs}) > 1 and refs != previous:
        for handle in handles:
            if can_restore(handle._info):
                handle._router.locate(timeout)
        refs, previous = [handle._info for handle in handles], refs
    if refs[0] is not first_ref:  # other handles may have found the restored pool first, and have calls queued for it
        handles[0]._router.wait_for_remote_calls()
    pool, packed = _common_pool(refs), []
    for ref, (_, method, args, kwargs) in zip(refs, parts, strict=True):
        packed.append((ref.name, ref.spec.origin, method, ref.spec.pack(args, kwargs)))
    while True:
        try:
            return [unpack(response) for response in pool.call(TRANSACTION, packed, timeout=timeout)]
        # Instead of executing the transaction, the leader has moved or stopped one of the actors. Retry, to get an
        # error that names that actor.
        except NotHere:
            continue
        except ACTOR_GONE_ERRORS as error:
            handles[0]._router.recover(refs[0], error, repeatable=False)


def _common_pool(refs: list[ActorRef]) -> PoolRef:
    """Return the pool of a transaction's actors. Raise UsageError if one is stand-alone or in another pool."""
    for ref in refs:
        if cause := ref.transaction_obstacle(refs[0]):
            raise UsageError(f"{ref.name!r} is not in the pool of this transaction: {cause}.")
    return cast(PooledRef, refs[-1]).pool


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
    return method._handle, method._name, *fetch_arguments(args, kwargs)
