"""The ``with`` or ``async with`` block of `Queue.take`, which holds an item under a lease."""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, TypeVar

from rayrdma.framework.common.background_failures import describe
from rayrdma.framework.primitives.base import Primitive
from rayrdma.framework.primitives.claims import Claim, Cleanup
from rayrdma.framework.primitives.steps import Steps, run, run_async

F = TypeVar("F", bound=Callable[..., Any])


class Attempt:
    """One attempt to process an item of a queue.

    Args:
        queue: the queue that lends the item.
        lease: the duration of the lease, in seconds.
        wait_for_item: given a claim and a holder id, returns the operation that borrows an item.
    """

    def __init__(self, queue: Primitive, lease: float, wait_for_item: Callable[[Claim, str], Steps[Any]]) -> None:
        self._queue, self._lease, self._wait_for_item = queue, lease, wait_for_item
        self._holder, self._renewals = uuid.uuid4().hex, queue._lease_renewer()
        self._failure = "the worker was interrupted"  # Empty once the block has completed.

    def block(self) -> Iterator[Any]:
        """Borrow an item, yield it, and end the loan. This is the generator of a context manager."""
        claim = self._new_claim()
        try:
            item = run(self._borrow(claim))
        except BaseException:
            self._renewals.end(self._holder)
            claim.roll_back()
            raise
        try:
            yield item
            self._failure = ""
        except BaseException as error:
            self._failure = _describe(error)
            raise
        finally:
            try:
                held = run(self._finish())
            except BaseException:
                self._finish_in_background().wait()
                raise
        self._check_held(held)

    async def block_async(self) -> AsyncIterator[Any]:
        """Do what `block` does, without blocking the event loop."""
        claim = self._new_claim()
        try:
            item = await run_async(self._borrow(claim))
        except BaseException as error:
            self._renewals.end(self._holder)
            await claim.roll_back_async(error)
            raise
        try:
            yield item
            self._failure = ""
        except BaseException as error:
            self._failure = _describe(error)
            raise
        finally:
            try:
                held = await run_async(self._finish())
            except BaseException as error:
                await self._finish_in_background().wait_async(error)
                raise
        self._check_held(held)

    def _new_claim(self) -> Claim:
        def undo(_: Any) -> None:
            if claim.decode_error:
                self._queue._call("done", self._holder, False, claim.decode_error)
            else:
                self._queue._call("cancel_loan", self._holder)

        claim: Claim = Claim(self._queue._actor, undo, bool, repeatable=True)
        return claim

    def _borrow(self, claim: Claim) -> Steps[Any]:
        item = yield from self._wait_for_item(claim, self._holder)
        self._renewals.begin(self._holder, self._queue._renewal(self._lease))
        return item

    def _finish(self) -> Steps[bool]:
        """End the loan, and return whether it still existed."""
        self._renewals.end(self._holder)
        held: bool = yield self._queue._step("done", self._holder, not self._failure, self._failure)
        return held

    def _finish_in_background(self) -> Cleanup:
        return Cleanup(self._queue._actor, lambda: run(self._finish()))

    def _check_held(self, held: bool) -> None:
        if not held:
            raise RuntimeError(
                f"the item's lease expired after {self._lease:g} s without a renewal, so another worker may have it. "
                "Pass a longer lease= to take()."
            )


class Borrowing:
    """The result of `Queue.take`: a context manager for one ``with`` or ``async with`` block.

    Args:
        queue: the queue that lends the item.
        timeout: the ``timeout`` of `Queue.take`. A simulation reads it to distinguish a long wait from a deadlock.
        new_attempt: checks the arguments of `Queue.take` and creates the attempt. It is called on entering the block.
    """

    def __init__(self, queue: Primitive, timeout: float | None, new_attempt: Callable[[], Attempt]) -> None:
        self._queue, self._timeout = queue, timeout

        # A generator ends its loan when it is finalized, even if an interruption has prevented the call of `__exit__`.
        @contextlib.contextmanager
        def block() -> Iterator[Any]:
            yield from new_attempt().block()

        self._new_attempt, self._block = new_attempt, block()
        self._async_block: contextlib.AbstractAsyncContextManager[Any] | None = None

    def __enter__(self) -> Any:
        return self._block.__enter__()

    def __exit__(self, *exception: Any) -> None:
        self._block.__exit__(*exception)

    async def __aenter__(self) -> Any:
        if self._async_block is not None:
            raise RuntimeError("the result of take() can be entered only once. Call take() for each block.")
        self._async_block = contextlib.asynccontextmanager(self._new_attempt().block_async)()
        return await self._async_block.__aenter__()

    async def __aexit__(self, *exception: Any) -> None:
        assert self._async_block is not None
        await self._async_block.__aexit__(*exception)

    def __call__(self, function: F) -> F:
        """Decorate a function, so that each of its calls runs in a ``with`` block of its own."""
        return self._block(function)

    def __repr__(self) -> str:
        return f"{self._queue!r}.take()"


def _describe(error: BaseException) -> str:
    """Describe an exception in one line, with characters that are invalid in UTF-8 escaped."""
    try:
        return describe(error).encode(errors="backslashreplace").decode()
    except Exception:  # The exception's own __str__ raised.
        return type(error).__name__
