"""The Ray actor that stands in for unfinished ``.remote()`` calls that need a real ObjectRef.

A *relay* belongs to the process that made the calls, as their ObjectRefs do. It therefore outlives a replicated actor
that is stopped. If it dies, Ray restarts it and retries its calls.
"""

from __future__ import annotations

import asyncio
import sys
from concurrent.futures import Future
from typing import Any

import ray

from rayrdma.framework.caller.remote.call import item_of
from rayrdma.framework.common.ray_tasks import ray_method
from rayrdma.framework.core.consensus.sessions import AskAgain
from rayrdma.framework.core.serde.calls import error_in, make_portable, unpack

MAX_TAKES = 20_000
"""How many results a relay waits for at once. Further calls of `ResultRelay.take` queue behind those."""
GIVE_GROUP, MAX_GIVES, RECEIPT_TIMEOUT_S = "give", 1000, 5.0
"""Ray's concurrency group for `ResultRelay.give`, its limit, and how long a call may hold a place before its retry."""


class LoadsAsResult:
    """A packed result that only the caller unpacks, because the relay may lack its classes."""

    def __init__(self, packed: bytes, index: int, count: int) -> None:
        self._arguments = packed, index, count

    def __reduce__(self) -> tuple[Any, ...]:
        return _load_result, self._arguments


def _load_result(packed: bytes, index: int, count: int) -> Any:
    # Ray Client's server loads a value only to pickle it again, which would give its client copies of its own classes.
    if getattr(sys.modules.get("__main__"), "__package__", None) == "ray.util.client.server":
        return LoadsAsResult(packed, index, count)
    return item_of(packed, index, count)


class ResultRelay:
    """Passes each result from a call of `give` to the call of `take` that has the same key."""

    def __init__(self) -> None:
        self._given: dict[bytes, Future[bytes]] = {}  # the two methods run on different event loops

    async def take(self, key: bytes, index: int, count: int) -> tuple[Any, None]:
        """Return item ``index`` of a call's ``count`` results, and a receipt."""
        try:
            packed = await asyncio.shield(asyncio.wrap_future(self._given.setdefault(key, Future())))
        finally:
            self._given.pop(key, None)
        try:
            if error_in(packed):
                unpack(packed)  # raises the method's exception
        except Exception as error:
            make_portable(error, packed)
            raise
        return LoadsAsResult(packed, index, count), None

    @ray_method(concurrency_group=GIVE_GROUP, retry_exceptions=[AskAgain])  # type: ignore[untyped-decorator]
    async def give(self, key: bytes, packed: bytes, receipt: list[ray.ObjectRef]) -> None:
        """Pass a result to `take`. Wait for its receipt, so that Ray repeats both calls if the relay dies."""
        if not (given := self._given.setdefault(key, Future())).done():
            given.set_result(packed)
        taken = asyncio.gather(asyncio.wrap_future(receipt[0].future()), return_exceptions=True)
        if not (await asyncio.wait([taken], timeout=RECEIPT_TIMEOUT_S))[0]:
            raise AskAgain
        self._given.pop(key, None)


ResultRelayActor = ray.remote(
    num_cpus=0, max_restarts=-1, max_task_retries=-1, max_concurrency=MAX_TAKES, enable_task_events=False,
    allow_out_of_order_execution=True, concurrency_groups={GIVE_GROUP: MAX_GIVES},
)(ResultRelay)  # fmt: skip
