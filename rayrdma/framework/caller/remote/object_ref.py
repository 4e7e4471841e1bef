"""The ObjectRef that a direct ``.remote()`` call returns.

No Ray task is behind it. If it has to leave the process, or Ray's own code needs it, it is *forwarded*: it gets a real
ObjectRef, which receives the same result. Forwarding never repeats the call (rule R1).
"""

from __future__ import annotations

import asyncio
import operator
import weakref
from collections.abc import Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

import ray
from ray.exceptions import RayError

from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.forwarding import forwarder
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.loop_inbox import LoopInbox
from rayrdma.framework.outside.aliases import forwarded
from rayrdma.process_state import per_process

MAX_INLINE_BYTES = 100 << 10
"""Ray's default for the largest result that travels inside a task. Tasks share a larger one in the object store."""

_inboxes: dict[weakref.ref[asyncio.AbstractEventLoop], weakref.ref[LoopInbox]] = per_process(dict)
"""The results that event loops have yet to take. Only its loop's scheduled callback keeps an inbox alive.

Dropping an entry merely costs its loop another wake-up.
"""


class CallbackThread:
    """Completes ``concurrent.futures`` futures, whose callbacks may block and so must not run on the sender thread."""

    def __init__(self) -> None:
        self._executor: ThreadPoolExecutor | None = None

    def run(self, function: Callable[[], object]) -> None:
        """Call a function on the thread."""
        self._executor = self._executor or ThreadPoolExecutor(1, "rayrdma futures")
        try:
            self._executor.submit(function)
        except RuntimeError:  # the interpreter is exiting
            function()


_callbacks = per_process(CallbackThread, reset_on_fork=True)


class DirectObjectRef(ray.ObjectRef):  # type: ignore[misc]
    """A reference to item ``index`` of the ``count`` results of a call."""

    __slots__ = "__weakref__", "_real", "call", "count", "index", "was_inlined"

    def __init__(self, call: DirectCall, index: int = 0, count: int = 1) -> None:
        # The base class's constructor would register an id with Ray.
        self.call, self.index, self.count = call, index, count
        self.was_inlined = False
        self._real: list[ray.ObjectRef] = []  # if threads forward the reference at once, the first one counts

    def value(self) -> Any:
        """Return the result of the finished call, or raise its exception."""
        return self.call.value(self.index, self.count)

    @property
    def real(self) -> ray.ObjectRef:
        """A real ObjectRef of the same result."""
        if not (real := self._real):
            real.append(forwarder.forward(self.call, self.index, self.count))
            forwarded[real[0].binary()] = self
        return real[0]

    def future(self) -> Future[Any]:
        """Return a ``concurrent.futures.Future`` of the result."""
        future: Future[Any] = Future()
        future.object_ref = self  # type: ignore[attr-defined]
        if self.call.outcome is None:
            forks.require_ray()
            self.call.when_done(partial(_callbacks.run, partial(self._complete, future)))
        else:
            self._complete(future)
        return future

    def as_future(self, _internal: bool = False) -> asyncio.Future[Any]:
        """Return an asyncio future of the result."""
        loop = asyncio.get_event_loop()
        future, key = loop.create_future(), weakref.ref(loop)
        _inboxes.clear()  # Ctrl-C may have discarded a callback, and other loops may be gone

        def wake() -> None:
            if (known := _inboxes.get(key)) is None or (inbox := known()) is None:
                _inboxes[key] = weakref.ref(inbox := LoopInbox())
            try:  # noqa: SIM105
                inbox.post(loop, self._complete, future)
            except RuntimeError:  # the loop is closed
                pass

        if self.call.outcome is None:
            forks.require_ray()
            self.call.when_done(wake)
        else:
            self._complete(future)
        return future

    def __await__(self) -> Generator[Any, None, Any]:
        return self.as_future().__await__()

    def _complete(self, future: Future[Any] | asyncio.Future[Any]) -> None:
        if not future.done():
            try:
                future.set_result(self.value())
            except Exception as error:
                # `await` would take a StopIteration for the result. Any future may be awaited, through `wrap_future`.
                if isinstance(error, StopIteration):
                    error = self.call.as_task_error(vars(error)["cause"])
                if not future.done():
                    future.set_exception(error)

    def _on_completed(self, callback: Callable[[Any], object]) -> DirectObjectRef:
        """Call ``callback`` with the result or the exception. Ray's libraries use this private method."""
        self.future().add_done_callback(lambda future: callback(future.exception() or future.result()))
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.getitem, ((self.real,), 0)

    def __copy__(self) -> DirectObjectRef:
        return self

    def __deepcopy__(self, memo: object) -> DirectObjectRef:
        return self

    def __eq__(self, other: object) -> bool:
        return self is other

    def __ne__(self, other: object) -> bool:
        return self is not other

    __hash__ = object.__hash__

    def __repr__(self) -> str:
        return f"ObjectRef({self._real[0].hex() if self._real else f'{self.call.method} at {id(self):#x}'})"

    __str__ = __repr__

    def is_nil(self) -> bool:
        return False


def _delegate(name: str) -> Callable[..., Any]:
    return lambda ref, *args, **kwargs: getattr(ref.real, name)(*args, **kwargs)


# Every other method describes the reference's identity in Ray, which only the real ObjectRef has.
for _name in {*dir(ray.ObjectRef), "__bytes__"} - {*vars(DirectObjectRef), "nil", "size", "_set_id"}:
    if hasattr(ray.ObjectRef, _name) and not _name.startswith("from_") and (_name[:2] != "__" or _name == "__bytes__"):
        setattr(DirectObjectRef, _name, _delegate(_name))


def forget_real_refs() -> None:
    """Drop the real ObjectRefs, which end with the connection to Ray. Another cluster may reuse their ids."""
    for weak in forwarded.valuerefs():
        if (ref := weak()) is not None:
            ref._real = []
    forwarded.clear()


def real_ref(value: Any) -> Any:
    """Return the real ObjectRef of a `DirectObjectRef`, and any other value unchanged."""
    return value.real if type(value) is DirectObjectRef else value


def task_argument(value: Any) -> Any:
    """Return what to give Ray for a task's argument. A small result replaces its reference, as Ray's own results do."""
    if type(value) is not DirectObjectRef:
        return value
    call = value.call
    forwarder.wait_briefly(call)
    # Further tasks share one stored copy, because each would otherwise cost loading and pickling the result again.
    if type(call.outcome) is bytes and len(call.outcome) <= MAX_INLINE_BYTES and not value.was_inlined:
        value.was_inlined = True
        with suppress(RayError):  # the task has to fail with this error, and not its submission
            result = value.value()
            if not isinstance(result, ray.ObjectRef):  # Ray would resolve that one too
                return result
    return value.real
