"""Detects a deadlocked test, whose callers all wait for something that cannot happen.

Heartbeats keep a simulation busy forever, so a deadlock does not show as an idle scheduler. Instead, the detector
samples the stacks of the test's callers. They are deadlocked if each stays in one call, without a timeout, between two
samples, and no actor has a message or a timer that could end the wait.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

from rayrdma.framework.caller.remote import waiting as ray_functions
from rayrdma.framework.primitives import locks
from rayrdma.testing import user_locks
from rayrdma.testing.replicas import Replicas
from rayrdma.testing.world.kernel import Fiber, Kernel
from rayrdma.testing.world.linker import Linker

SAMPLE_INTERVAL_S = 30.0
MAX_WAIT_FOR_TIMERS_S = 3600.0
"""A periodic timer never ends, so a wait is reported after this long even if an actor has timers."""
LIVE_PACKAGES = "rayrdma.framework.", "rayrdma.system."
"""The prefixes of the modules in which a caller can wait."""
SLEEPS = ("sleep", "advance", "on_simulated_thread")
LIBRARIES = ("rayrdma", "asyncio", "concurrent", "contextlib", "selectors", "ray", "threading", "queue")


class Deadlock(BaseException):
    """The test's callers wait for something that cannot happen. The message lists each blocked call.

    Like a failure in pytest, this is not an `Exception`, so that a retry loop under test cannot swallow it.
    """


class Wait(NamedTuple):
    """The test's innermost frame, and the frame of the library call in which it is blocked, if there is one.

    If the test has passed a library's function to ``cluster.run`` or ``to_thread``, both are that function's frame.
    """

    caller: FrameType
    line: int
    call: FrameType | None

    @property
    def is_sleep(self) -> bool:
        """Whether the call only lets time pass."""
        return self.call is not None and self.call.f_code.co_name in SLEEPS

    @property
    def has_timeout(self) -> bool:
        """Whether the call ends by itself, because it is a sleep or was given a timeout."""
        variables = {} if self.call is None else self.call.f_locals
        if (timeout := variables.get("timeout")) is None:
            timeout = getattr(variables.get("self"), "__dict__", {}).get("_timeout")
        return self.is_sleep or (isinstance(timeout, int | float) and 0 <= timeout < math.inf)

    @property
    def is_for_lock(self) -> bool:
        """Whether the call waits for a `rayrdma.Lock`. An actor's timer cannot end such a wait."""
        return self.call is not None and isinstance(self.call.f_locals.get("self"), locks.Lock)

    def describe(self) -> str:
        """Describe the caller and the call in which it is blocked. Describing a primitive calls its actor."""
        code = self.caller.f_code
        who = "a caller" if self.caller is self.call else f"{code.co_name} ({Path(code.co_filename).name}:{self.line})"
        if self.call is None:
            return f"{who} waits for a future"
        if self.call.f_globals is vars(ray_functions):
            return f"{who} waits in ray.{self.call.f_code.co_name}"
        target = self.call.f_locals.get("self")
        if type(target).__module__.startswith("rayrdma.framework."):
            return f"{who} waits in {type(target).__name__}.{self.call.f_code.co_name} of {target!r}"
        if isinstance(target, user_locks.Lock):
            variables = *self.caller.f_globals.items(), *self.caller.f_locals.items()
            lock = next((f"the lock {name}" for name, value in variables if value is target), "a lock")
            return f"{who} waits for {lock}{target.holder and ', held by '}{target.holder}"
        return f"{who} waits in {self.call.f_code.co_qualname}"


def name_permit_holders(kernel: Kernel, linker: Linker) -> None:
    """Make a lock's or a semaphore's repr name the callers that hold it. They all run in one process."""
    process = locks._this_process
    linker.patch(locks, "_this_process", lambda: f"{kernel.current.name} in {process()}")


class DeadlockDetector:
    """Raises `Deadlock` in the test's main fiber when none of its callers can continue."""

    def __init__(self, kernel: Kernel, replicas: Replicas) -> None:
        self._kernel, self._replicas = kernel, replicas
        self._fibers, self._coroutines = [kernel.main], list[Any]()
        self.fiber = kernel.spawn(kernel.main.process, self._run, "deadlock detector")

    @contextlib.contextmanager
    def watching(self, fibers: Sequence[Fiber], coroutines: Sequence[Any]) -> Iterator[None]:
        """Watch these callers in place of the current fiber, which only waits for them."""
        waiting = self._kernel.current
        self._fibers = [*(fiber for fiber in self._fibers if fiber is not waiting), *fibers]
        self._coroutines += coroutines
        try:
            yield
        finally:
            self._fibers = [*(fiber for fiber in self._fibers if fiber not in fibers), waiting]
            self._coroutines = [coroutine for coroutine in self._coroutines if coroutine not in coroutines]

    def waits(self) -> list[Wait]:
        """Return what each of the callers is blocked in."""
        return self._sample()[0]

    def _run(self) -> None:
        kernel, previous, blocked_s = self._kernel, self._sample(), 0.0
        while True:
            kernel.sleep(SAMPLE_INTERVAL_S)
            sample = waits, timers = self._sample()
            is_blocked = waits == previous[0] and not timers & previous[1] and not any(w.has_timeout for w in waits)
            blocked_s, previous = blocked_s + SAMPLE_INTERVAL_S if waits and is_blocked else 0.0, sample
            if not blocked_s:
                continue
            has_messages = self._replicas.have_messages()
            if not has_messages or blocked_s >= MAX_WAIT_FOR_TIMERS_S or all(wait.is_for_lock for wait in waits):
                message = f"deadlock: {'; '.join(map(self._describe, waits))}"
                if has_messages:
                    message += "; if a later timer ends the wait, call cluster.advance(seconds) first"
                if self.waits() == waits:
                    kernel.interrupt(kernel.main, Deadlock(message))
                blocked_s = 0.0

    def _describe(self, wait: Wait) -> str:
        """Describe a wait. Begin with its caller's name, as locks report it, if the caller is in another function."""
        for fiber in self._fibers:
            is_other = fiber is not self._kernel.main and fiber.name not in (wait.caller.f_code.co_name, "event loop")
            if is_other and wait.caller is not wait.call and wait.caller in fiber_stack(fiber):
                return f"{fiber.name} in {wait.describe()}"
        return wait.describe()

    def _sample(self) -> tuple[list[Wait], set[int]]:
        """Return the callers' waits, and the deadlines in nanoseconds of their event loops' pending timers."""
        in_threads = [fiber for fiber in self._kernel.main.process.fibers if fiber.name == "asyncio"]  # `to_thread`
        stacks = [fiber_stack(fiber) for fiber in (*self._fibers, *in_threads) if not fiber.done]
        loops = [frame.f_locals["self"] for stack in stacks for frame in stack if frame.f_code.co_name == "run_forever"]
        stacks += (_coroutine_stack(each) for each in self._coroutines if not each.cr_running)
        for loop in loops:  # tasks that the test created itself
            tasks = sorted(asyncio.all_tasks(loop), key=lambda task: (len(task.get_name()), task.get_name()))
            stacks += (_coroutine_stack(task.get_coro()) for task in tasks)
        waits = dict.fromkeys(wait for stack in stacks if (wait := wait_of(stack) or _direct_wait_of(stack)))
        timers = {int(timer.when() * 1e9) for loop in loops for timer in loop._scheduled if not timer.cancelled()}
        return list(waits), timers


def fiber_stack(fiber: Fiber) -> list[FrameType]:
    """Return the frames of a fiber that is not running, the innermost first."""
    frame, stack = fiber.greenlet.gr_frame, []
    while frame is not None:
        stack.append(frame)
        frame = frame.f_back
    return stack


def _coroutine_stack(coroutine: Any) -> list[FrameType]:
    stack: list[FrameType] = []
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        stack.insert(0, frame)
        coroutine = coroutine.cr_await
    return stack


def wait_of(stack: list[FrameType]) -> Wait | None:
    """Return the wait of a stack that starts with its innermost frame, or None if no frame belongs to the test."""
    library = list(takewhile(lambda frame: frame.f_globals.get("__name__", "").partition(".")[0] in LIBRARIES, stack))
    if len(library) == len(stack) or any(frame.f_code.co_name == "run_forever" for frame in library):
        return None
    caller = stack[len(library)]
    # The simulated Ray wraps `ray.get` and `ray.wait`. Only the frames of their hooks have their parameters.
    if len(library) > 1 and library[-2].f_globals is vars(ray_functions):
        library.pop()
    return Wait(caller, caller.f_lineno, library[-1] if library else None)


def _direct_wait_of(stack: list[FrameType]) -> Wait | None:
    """Return the wait of a stack without a frame of the test, as that of ``cluster.run(queue.get)``."""
    for frame in reversed(stack):
        if frame.f_code.co_name == "run_forever":
            break
        if frame.f_code.co_name in SLEEPS or frame.f_globals.get("__name__", "").startswith(LIVE_PACKAGES):
            return Wait(frame, 0, frame)
    return None
