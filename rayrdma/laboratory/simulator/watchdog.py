"""A watchdog that interrupts a protocol step that never yields: an endless loop, a real sleep or blocking I/O.

A simulated process waits only for events of its kernel, so each step should take almost no wall-clock time. A
user-defined check must terminate too. During a run, a periodic SIGALRM samples which step is executing. If it finds the
same step too many times in a row, the handler raises an exception inside that step.

Nothing is tracked between samples, so the only cost to a run is setting the alarm. The watchdog counts samples instead
of measuring elapsed time, so that a suspended host is not blamed on the protocol.

A *step* is the handling of one event. It runs every *task* (a coroutine of a process) that the event makes ready.
"""

from __future__ import annotations

import signal
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Callable
from contextlib import ExitStack
from types import FrameType, TracebackType
from typing import ParamSpec, TypeVar

from rayrdma.laboratory.checks.registry import call_check
from rayrdma.model.errors import NotGivingWay
from rayrdma.model.source_location import Line, is_protocol_frame, protocol_source_location
from rayrdma.model.tasks import Task

from .faults import FaultInjector
from .kernel import Kernel
from .omega import SimulatedOmega
from .stepper import Stepper

P = ParamSpec("P")
R = TypeVar("R")

STEP_TIMEOUT_S, SAMPLES_PER_TIMEOUT = 5.0, 10
"""The time in seconds that one step may take, and the number of samples within that time."""
MAX_EVENTS_PER_STEP = 500_000
"""The maximum number of events that one step may schedule. More would exhaust RAM before the step times out."""
CHECK_TIMEOUT_S = 30.0
"""The time in seconds that a user-defined check may take on one run."""
EVENTS_PER_CHECK_TIMEOUT = 1_000_000
"""A check gets that time again for each so many events of the trace."""
# One event of Omega wakes all processes, and the end of a pause delivers all held events, so each of those is a step.
_ENGINE = {
    each.__code__
    for each in (
        Kernel._handle_events,
        Stepper.run_with_chooser,
        Kernel._begin,
        Kernel.close,
        SimulatedOmega.stabilise,
        FaultInjector.resume,
        call_check,
    )
}
_TASK = {method.__code__ for method in (Task.step, Task.fence)}


def runs_protocol_steps(engine: Callable[P, R]) -> Callable[P, R]:
    """Register an engine method, so that the watchdog treats each call that the method makes as a protocol step."""
    _ENGINE.add(engine.__code__)
    return engine


class _Stuck(BaseException):
    """The exception raised inside a stuck step. A BaseException, so that ``except Exception`` does not swallow it."""


class Watchdog:
    """A context manager that watches the protocol steps of one or more runs. Nested inside another, it does nothing.

    Signals reach only the main thread, so nothing is watched in other threads. An alarm that other code had set is
    postponed until the context exits.

    Raises:
        NotGivingWay: a step ran too long without yielding.
    """

    _active = False

    def __init__(self) -> None:
        self._step: FrameType | None = None
        self._samples = self._scheduled_at_start = 0
        self._warning_filters = ExitStack()

    def __enter__(self) -> None:
        self._watches = not Watchdog._active and threading.current_thread() is threading.main_thread()
        if self._watches:
            Watchdog._active = True
            self._began = time.monotonic()
            self._handler = signal.signal(signal.SIGALRM, self._sample)
            every = STEP_TIMEOUT_S / SAMPLES_PER_TIMEOUT
            self._unraisable = sys.unraisablehook
            sys.unraisablehook = self._ignore_unraisable_stuck
            self._alarm = signal.setitimer(signal.ITIMER_REAL, every, every)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, _Stuck):
            traceback.clear_frames(trace)
        if self._watches:
            Watchdog._active = False
            self._warning_filters.close()
            left, interval = self._alarm
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, self._handler)
            sys.unraisablehook = self._unraisable
            if left:
                signal.setitimer(signal.ITIMER_REAL, max(left - time.monotonic() + self._began, 1e-3), interval)
        if isinstance(error, _Stuck):
            raise NotGivingWay(str(error)) from None

    def _sample(self, number: int, frame: FrameType | None) -> None:
        lines = _step_frames(frame)
        if not lines or any(line[0].f_globals.get("__name__") == "bdb" for line in lines):
            self._step = None  # The engine is between steps, or a person is stepping through a debugger.
            return
        step = lines[0][0]
        assert step.f_back is not None
        engine = step.f_back.f_locals.get("self")
        scheduled = getattr(getattr(engine, "_timeline", engine), "sequence", 0)
        if step is not self._step:
            self._step, self._samples, self._scheduled_at_start = step, 0, scheduled
            return
        self._samples += 1
        seconds = self._samples * STEP_TIMEOUT_S / SAMPLES_PER_TIMEOUT
        if step.f_back.f_code is call_check.__code__:
            events = len(vars(step.f_back.f_locals["observation"])["trace"] or ())  # the attribute may be guarded
            if seconds >= CHECK_TIMEOUT_S * (1 + events // EVENTS_PER_CHECK_TIMEOUT) and any(
                map(is_protocol_frame, lines)
            ):
                raise _Stuck(
                    f"the check {step.f_code.co_name} has not returned after {seconds:.3g} s "
                    f"({protocol_source_location(lines)})"
                )
            return
        task = next((line[0].f_locals["self"] for line in reversed(lines) if line[0].f_code in _TASK), None)
        # If the sample fell between two tasks or in library code, there is no protocol code to interrupt, so wait for
        # the next sample. Do not reset `_samples`: the step may be stuck running an endless series of short tasks.
        if task is None or not any(map(is_protocol_frame, lines)):
            return
        if self._samples >= SAMPLES_PER_TIMEOUT or scheduled - self._scheduled_at_start > MAX_EVENTS_PER_STEP:
            # Interrupting the step abandons any task that was about to start, so suppress the warning about its
            # coroutine.
            self._warning_filters.enter_context(warnings.catch_warnings())
            warnings.filterwarnings("ignore", r"coroutine .* was never awaited", RuntimeWarning)
            raise _Stuck(
                f"p{task.process.id} has not yielded for {seconds:.3g} s ({protocol_source_location(lines)}): "
                "a protocol step must not block or loop forever. "
                "End the loop, or await a Process method such as process.sleep."
            )

    def _ignore_unraisable_stuck(self, what: sys.UnraisableHookArgs, /) -> None:
        """Ignore a `_Stuck` that cannot propagate out of a finalizer or GC callback. The next sample retries."""
        if not isinstance(what.exc_value, _Stuck):
            self._unraisable(what)


def _step_frames(frame: FrameType | None) -> list[Line]:
    """Return the stack frames of the engine's current step, outermost first, or an empty list between steps."""
    lines: list[Line] = []
    while frame is not None:
        lines.append((frame, frame.f_lineno))
        frame = frame.f_back
        if frame is not None and frame.f_code in _ENGINE:
            return lines[::-1]
    return []
