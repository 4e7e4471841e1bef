"""The simulated Ray's ObjectRefs, with ``ray.get``, ``ray.wait`` and ``ray.put``."""

from __future__ import annotations

import asyncio
import math
import traceback
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any

import cloudpickle
import ray
from ray.exceptions import GetTimeoutError, OwnerDiedError, RaySystemError, RayTaskError

from rayrdma.model.errors import UsageError
from rayrdma.testing.world.kernel import ENDED, Kernel, WaitQueue
from rayrdma.testing.world.threads import Future

pickled: dict[bytes, Any] = {}
"""The ObjectRefs and actor handles that have been pickled in the current simulation, by id."""


def find_pickled(key: bytes) -> Any:
    """Return the ObjectRef or actor handle that was pickled with this id."""
    if key not in pickled:
        raise UsageError(ENDED)
    return pickled[key]


class SimulatedObjectRef(ray.ObjectRef):  # type: ignore[misc]
    """The result of a call or of ``ray.put``. It belongs to the process that creates it.

    All processes share one instance, but each ``ray.get`` unpickles its own copy of the value.

    Attributes:
        description: what the reference stands for, in words.
        changed: wakes when the result has arrived.
        cancel: cancels the call, as long as it is in flight.
    """

    def __init__(self, kernel: Kernel, description: str) -> None:
        # The base class's constructor would register the reference with a real Ray, if one is running.
        self._kernel, self._owner, self._number = kernel, kernel.process, kernel.random.getrandbits(60)
        self.description, self.changed = description, WaitQueue()
        self.cancel: Callable[[], object] | None = None
        self.done = self.failed = self.is_of_task = False
        self._data = b""
        self._identity = self.binary()
        self._callbacks: list[Callable[[], object]] = []

    def resolve(self, data: bytes, failed: bool = False) -> None:
        """Set the pickled value or exception, unless there is one already."""
        if not self.done:
            self.done, self.failed, self._data, self.cancel = True, failed, data, None
            self.changed.wake_all()
            while self._callbacks:
                self._callbacks.pop(0)()

    def fail(self, error: Exception) -> None:
        """Resolve the reference with one of Ray's own errors."""
        self.resolve(cloudpickle.dumps(error), failed=True)

    def when_done(self, callback: Callable[[], object]) -> None:
        """Call `callback`, which must not block, as soon as the result has arrived."""
        if self.done:
            callback()
        else:
            self._callbacks.append(callback)

    def split(self, count: int) -> list[SimulatedObjectRef]:
        """Return a reference to each item of the value, as for ``num_returns``."""
        parts = [SimulatedObjectRef(self._kernel, self.description) for _ in range(count)]

        def resolve(part: SimulatedObjectRef, index: int) -> None:
            if self.failed:
                return part.resolve(self._data, failed=True)
            try:
                if len(items := tuple(cloudpickle.loads(self._data))) != count:
                    raise ValueError(f"Task returned {len(items)} objects, but num_returns={count}.")
            except Exception as error:
                return part.fail(error)
            return part.resolve(cloudpickle.dumps(items[index]))

        for index, part in enumerate(parts):
            part.cancel = self.cancel
            part.is_of_task = self.is_of_task
            self.when_done(partial(resolve, part, index))
        return parts

    def alias(self, identity: bytes) -> SimulatedObjectRef:
        """Simulate `aliases.alias_of`."""
        alias = SimulatedObjectRef(self._kernel, self.description)
        alias._identity = identity
        self.when_done(lambda: alias.resolve(self._data, self.failed))
        return alias

    def load(self) -> Any:
        """Return the value that has arrived, or raise the exception as Ray does."""
        if not self._owner.alive:
            raise OwnerDiedError(self.hex(), b"", "")
        try:
            value = cloudpickle.loads(self._data)
        except Exception as error:
            raise RaySystemError(error, traceback.format_exc()) from None
        if self.failed:
            raise value.as_instanceof_cause() if isinstance(value, RayTaskError) else value
        return value

    def future(self) -> Future:
        """Return a ``concurrent.futures.Future`` of the result."""
        if self._kernel.closed:
            raise UsageError(ENDED)
        future = Future(self._kernel)

        def complete() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(self.load())
                except Exception as error:
                    future.set_exception(error)

        self.when_done(partial(self._kernel.spawn, self._kernel.process, complete, "ObjectRef callback"))
        return future

    def as_future(self) -> asyncio.Future[Any]:
        """Return an asyncio future of the result."""
        return asyncio.wrap_future(self.future())

    def __await__(self) -> Generator[Any, None, Any]:
        return self.as_future().__await__()

    def binary(self) -> bytes:
        return self._number.to_bytes(28, "little")

    def hex(self) -> str:
        return self._identity.hex()

    def __hash__(self) -> int:
        return int.from_bytes(self._identity, "little")

    def __eq__(self, other: object) -> bool:
        return type(other) is SimulatedObjectRef and self._identity == other._identity

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __repr__(self) -> str:
        return f"ObjectRef({self.hex()})"

    def __reduce__(self) -> tuple[Any, ...]:
        pickled[self.binary()] = self
        return find_pickled, (self.binary(),)


def put(kernel: Kernel, value: object) -> SimulatedObjectRef:
    """Simulate ``ray.put``."""
    if isinstance(value, ray.ObjectRef):
        raise TypeError("Calling 'put' on an ray.ObjectRef is not allowed.")
    ref = SimulatedObjectRef(kernel, "ray.put")
    ref.resolve(cloudpickle.dumps(value), failed=isinstance(value, RayTaskError))
    return ref


def get(kernel: Kernel, object_refs: Any, *, timeout: float | None = None) -> Any:
    """Simulate ``ray.get``. For a list, it raises as soon as one of the calls has failed."""
    if isinstance(object_refs, ray.ObjectRef):
        return get(kernel, [object_refs], timeout=timeout)[0]
    if not isinstance(object_refs, list):
        raise ValueError(f"ray.get takes an ObjectRef or a list of ObjectRefs, not {type(object_refs).__name__}")
    deadline = _begin_wait(kernel, object_refs, timeout)
    while (pending := [ref for ref in object_refs if not ref.done]) and not any(ref.failed for ref in object_refs):
        if not _wait_for_any(kernel, pending, deadline):
            raise GetTimeoutError("Get timed out: some object(s) not ready.")
    return [ref.load() for ref in object_refs if ref.done]


def wait(
    kernel: Kernel, ray_waitables: Any, *, num_returns: int = 1, timeout: float | None = None, fetch_local: bool = True
) -> tuple[list[SimulatedObjectRef], list[SimulatedObjectRef]]:
    """Simulate ``ray.wait``."""
    if not isinstance(ray_waitables, list):
        raise TypeError(f"ray.wait takes a list of ObjectRefs, not {type(ray_waitables).__name__}")
    deadline = _begin_wait(kernel, ray_waitables, timeout)
    if len(set(ray_waitables)) < len(ray_waitables):
        raise ValueError("Wait requires a list of unique ray_waitables.")
    if ray_waitables and not 0 < num_returns <= len(ray_waitables):
        raise ValueError(f"num_returns must be between 1 and the number of ObjectRefs, not {num_returns}")
    while (pending := [ref for ref in ray_waitables if not ref.done]) and (
        len(ray_waitables) - len(pending) < num_returns and _wait_for_any(kernel, pending, deadline)
    ):
        pass
    ready = dict.fromkeys([ref for ref in ray_waitables if ref.done][:num_returns])
    return list(ready), [ref for ref in ray_waitables if ref not in ready]


def check_simulated(kernel: Kernel, ref: object) -> None:
    """Raise unless `ref` is an ObjectRef of this simulation."""
    if not isinstance(ref, ray.ObjectRef):
        raise TypeError(f"expected an ObjectRef, not {type(ref).__name__}")
    if not isinstance(ref, SimulatedObjectRef):
        ref.is_nil()  # the reference of a call in an earlier simulation raises a more precise error
        raise UsageError("this ObjectRef is not from this simulated cluster; repeat the call inside the `with` block")
    if ref._kernel is not kernel:
        raise UsageError(ENDED)


def _begin_wait(kernel: Kernel, refs: Sequence[object], timeout: float | None) -> float:
    """Check the arguments of a wait, and return its deadline."""
    for ref in refs:
        check_simulated(kernel, ref)
    if timeout is not None and timeout < 0:
        raise ValueError(f"The 'timeout' argument must be nonnegative. Received {timeout}")
    kernel.checkpoint()
    now = kernel.read_clock() / 1e9  # reading takes time, so a loop that polls with timeout=0 ends
    return math.inf if timeout is None else now + timeout


class ResultWait(str):
    """The `Fiber.waits_for` of a fiber that is blocked in ``ray.get`` or ``ray.wait``."""


def _wait_for_any(kernel: Kernel, pending: Sequence[SimulatedObjectRef], deadline: float) -> bool:
    """Block until one of the results has arrived. Return False if the deadline passes first."""
    return kernel.now < deadline and kernel.wait(
        [ref.changed for ref in pending], deadline - kernel.now, ResultWait(f"the result of {pending[0].description}")
    )
