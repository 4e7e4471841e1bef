"""The ObjectRef that a method gets: it holds its value itself, so it is part of the state like any other object."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Generator
from functools import partial
from hashlib import blake2b
from typing import Any, NoReturn
from zlib import crc32

import ray

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.serde.calls import error_in, unpack
from rayrdma.framework.core.serde.references import INPUTS, PENDING, RAY_REDUCERS, SET_ASIDE, Reference, follows
from rayrdma.framework.core.state_machine.context import current_context, in_replicated_method
from rayrdma.framework.core.state_machine.outbox_records import LostWaiter, names_step
from rayrdma.framework.earlier import rules
from rayrdma.framework.outside import blocking
from rayrdma.framework.outside.aliases import alias_of, forwarded
from rayrdma.framework.outside.answers import NotReady, as_task_error, fetch_answer, put_answer, value_of
from rayrdma.framework.outside.context import is_loading_for_ray, outside_method
from rayrdma.framework.outside.shared_puts import put_once
from rayrdma.model.errors import UsageError

ID_BYTES = 28
"""The size of Ray's ids of objects."""
SLOW_FETCH_S = 10.0

logger = logging.getLogger(__name__)


class DurableRef(Reference, ray.ObjectRef):  # type: ignore[misc]
    """A reference to item ``index`` of the ``count`` results of a call.

    Attributes:
        needs_commit: whether the call goes to a step or a replicated actor, for which a method cannot block.
        checksum: a hash of the value from ``ray.put``, which each replica computes for itself; otherwise 0.
    """

    _unseen_error = ""
    _id = b""

    def __init__(
        self,
        name: str,
        index: int = 0,
        count: int = 1,
        target: str = "ObjectRef",
        needs_commit: bool = False,
        checksum: int = 0,
        answer: bytes = b"",
    ) -> None:
        # The constructor of ObjectRef would register an id with Ray.
        self.name = name
        self.index = index
        self.count = count
        self.target = target
        self.needs_commit = needs_commit
        self.checksum = checksum
        self.answer = answer
        self.waiters = []

    def value(self) -> Any:
        """Return a new copy of the value of this settled reference, or raise its error."""
        self._unseen_error = ""
        context = current_context(None)
        kind = None if context is None else type(context.value)
        if names_step(self.target):  # its errors arrive as themselves, without Ray's wrapper
            return unpack(self.answer, kind)
        return value_of(self.answer, self.index, self.count, self.target, kind)

    def settle(self, answer: bytes) -> None:
        self.answer = answer
        if not current_context().execution.is_replay:
            self._unseen_error = error_in(answer)
        waiters = self.waiters
        self.waiters = []
        for future in waiters:
            if not future.done():
                self._complete(future)

    def _complete(self, future: asyncio.Future[Any]) -> None:
        try:
            future.set_result(self.value())
        except StopIteration as error:  # `await` would take it for the result
            future.set_exception(as_task_error(error, self.target))
        except Exception as error:
            future.set_exception(error)

    def __await__(self) -> Generator[Any, None, Any]:
        loop = asyncio.get_running_loop()
        if not isinstance(loop, ReplicatedLoop):  # the method runs a loop of its own, and blocks meanwhile
            blocking.wait([self])
        future: asyncio.Future[Any] = asyncio.Future(loop=loop)
        if self.answer:
            self._complete(future)
        else:
            while self.waiters and self.waiters[-1].done():  # a loop with a timeout leaves one behind in each round
                self.waiters.pop()
            future.object_ref = self  # type: ignore[attr-defined]
            self.waiters.append(future)
            if names_step(self.target):
                future.add_done_callback(on_end_of_wait, context=loop.context.copy())  # type: ignore[attr-defined]
        return future.__await__()

    def as_future(self, _internal: bool = False) -> asyncio.Future[Any]:
        """Return a task that awaits this reference. Unlike a plain future, it can be kept in the state."""
        if asyncio._get_running_loop() is None:
            raise UsageError("only an async actor can turn an ObjectRef into a future; use ray.get or ray.wait")
        return asyncio.create_task(awaited_result(self))

    future = as_future

    def _on_completed(self, callback: object) -> NoReturn:
        raise UsageError("a replicated method cannot add a callback to an ObjectRef; await it in an async method")

    def binary(self) -> bytes:
        """Return an id that is equal on all replicas. That of a caller's ObjectRef is Ray's."""
        if not self._id:
            try:
                self._id = bytes.fromhex(self.name)
            except ValueError:
                self._id = blake2b(f"{self.name} {self.index}".encode(), digest_size=ID_BYTES).digest()
        return self._id

    def hex(self) -> str:
        return self.binary().hex()

    def task_id(self) -> NoReturn:
        raise UsageError("an ObjectRef in a replicated actor has no task id, because its task may change; use hex()")

    def is_nil(self) -> bool:
        return False

    def __eq__(self, other: object) -> bool:
        return type(other) is DurableRef and self.binary() == other.binary()

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return crc32(self.binary())

    def __repr__(self) -> str:
        return f"ObjectRef({self.hex()})"

    __str__ = __repr__

    def __copy__(self) -> DurableRef:
        return self

    def __deepcopy__(self, memo: object) -> DurableRef:
        return self

    def __reduce__(self) -> Any:
        if not self.answer:  # rayrdma's own picklers use `_reduce_reference`, and see to it that the copy is settled
            raise UsageError("the reference of an unfinished call cannot be pickled; pass it as an argument instead")
        return load_durable_ref, (self.identity(), self.answer)

    def identity(self) -> tuple[Any, ...]:
        """Return all that a pickle has besides the answer. Digests cover only this."""
        return self.name, self.index, self.count, self.target, self.needs_commit, self.checksum, bool(self.answer)

    def __del__(self) -> None:
        is_expected = self._unseen_error.startswith("TaskCancelledError")
        if self._unseen_error and not is_expected and os.environ.get("RAY_IGNORE_UNHANDLED_ERRORS") != "1":
            text = "Unhandled error (suppress with 'RAY_IGNORE_UNHANDLED_ERRORS=1') in %s: %s"
            logger.error(text, self.target, self._unseen_error)


def on_end_of_wait(future: Any) -> None:
    """Record that the wait for a step was cancelled, if it was (rule S5). Stored frames name this function."""
    ref = future.object_ref
    context = current_context()
    if future.cancelled() and not ref.answer and follows(rules.LOST_WAITERS):
        context.outgoing.append(LostWaiter(ref.name))


async def awaited_result(ref: DurableRef) -> Any:
    """Await a reference. Stored pickles refer to this function by name."""
    return await ref


def load_durable_ref(identity: tuple[Any, ...], answer: bytes) -> ray.ObjectRef:
    """Return a reference, or an ObjectRef of its value for ordinary Ray code. Stored pickles name this function."""
    ref = DurableRef(*identity[:-1])
    outcome = answer or INPUTS.get({}).get(ref.name, b"")
    if isinstance(outcome, list):  # the launcher has the ObjectRefs of the unfinished call
        return alias_of(outcome[ref.index], ref.binary())
    if outcome and is_loading_for_ray():
        if (original := forwarded.get(ref.binary())) is not None:  # it equals only itself
            return original
        value = outcome, ref.index, ref.count, ref.target
        # Two references to equal values need two ids, because ray.wait refuses duplicates.
        real = put_once((ref.binary(), *value), partial(put_answer, *value))
        return alias_of(real, ref.binary())
    ref.answer = outcome
    return ref


def _reduce_reference(ref: DurableRef) -> Any:
    if not ref.answer:
        PENDING.get({}).setdefault(ref.name, ref)
    set_aside = SET_ASIDE.get(None)
    return load_durable_ref, (ref.identity(), ref.answer if set_aside is None else set_aside(ref.answer))


def _reduce_object_ref(ref: ray.ObjectRef) -> Any:
    """Reduce one of Ray's references as a durable one. Wait for its value, unless `noting_pending` can add it later."""
    forks.require_ray()
    pending = PENDING.get(None)
    if pending is not None and not in_replicated_method():
        pending[ref.hex()] = ref
        return _reduce_reference(DurableRef(ref.hex()))
    try:
        answer = outside_method(fetch_answer, [ref], SLOW_FETCH_S)
    except NotReady:
        logger.warning("waiting for an ObjectRef, because a replicated actor keeps its value; drop it if it never ends")
        answer = outside_method(fetch_answer, [ref])
    return _reduce_reference(DurableRef(ref.hex(), answer=answer))


RAY_REDUCERS[DurableRef] = _reduce_reference
RAY_REDUCERS[ray.ObjectRef] = _reduce_object_ref
