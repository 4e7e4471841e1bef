"""Stops the coroutines of a copy before they reach anything unknown (rule E7 in `executor`).

A replica runs waiting coroutines again to check a base, and runs their cleanup when it discards them. Their effects
have happened, or will, on the leader.
"""

from __future__ import annotations

import gc
import io
import sys
from asyncio import _get_running_loop
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.tasks import Discarded
from rayrdma.framework.core.coroutines.variables import free_with_cycles
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.state_machine.events import set_hook
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.determinism.effects import is_auditing
from rayrdma.framework.watch.garbage import LEAVES_FINALIZER, Garbage
from rayrdma.framework.watch.hook import ProfileHook
from rayrdma.framework.watch.outside_state import Contents, Place, record_cache


class _LeftGarbage(BaseException):
    """Replaces the outcome of a function that has let go of objects with a finalizer. Its argument lists them."""


def _report_unless_stop(report: Callable[[Any], object], event: sys.UnraisableHookArgs) -> None:
    """Keep Python from printing that a copy's finalizer was stopped, which would read like a lost effect."""
    if event.exc_type is not Discarded:
        report(event)


class EffectGuard(ProfileHook):
    """A hook that raises where the leader's would flag the call."""

    _is_freeing = _leaves_caches = False

    def __init__(self, execution: Execution) -> None:
        super().__init__(execution)
        self._caches: dict[tuple[int, str], tuple[Place, Contents]] = {}

    def _on_cache(self, key: tuple[int, str], place: Place, frame: FrameType) -> None:
        if key not in self._caches and not self._leaves_caches:
            if contents := record_cache(place, self._verdicts.known):
                self._caches[key] = place, contents
            else:
                # Restore all or nothing. An old index into an array with new rows would return other keys' values.
                self._leaves_caches = True
                self._caches.clear()

    def end(self) -> None:
        """Stop watching, and give the user's caches back what they held before the guarded code reached them."""
        self._frames.clear()
        while self._caches:  # the latest first, because two variables may lead to one cache
            place, contents = self._caches.popitem()[1]
            if place.has_changed(contents.value):
                place.write(contents.value)
            contents.users.has_changed(undoes=True)

    def run(self, cls: type, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        # A collection would run the finalizers of unrelated objects here, and the guard would cut those short.
        return without_collections(self._run_guarded, cls, function, args, kwargs)

    def _run_guarded(self, cls: type, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        try:
            return super().run(cls, function, args, kwargs)
        except _LeftGarbage as left:
            objects = left.args[0]
        # This counts as an effect, because a copy without a guard would run those finalizers.
        loop: Any = _get_running_loop()
        self._execution.was_stopped = self._is_freeing = True
        try:
            if loop.current is not None:
                super().run(cls, loop.discard_running, (loop.current.coroutine,), {})
            gc.collect()  # the guard must stop no other finalizers
            super().run(cls, free_with_cycles, (objects,), {})
        finally:
            self._is_freeing = False
        if loop.current is not None:  # the step has no outcome any more; a callback needs none
            raise Discarded(LEAVES_FINALIZER)
        return None

    def _check_garbage(self, garbage: Garbage) -> None:
        # A muted task's garbage is found by `undo_changes`, and a discard, which has no host, frees its own.
        is_restoring = self._execution.blocks_effects and getattr(_get_running_loop(), "host", None) is not None
        if is_restoring and not self._is_freeing and (objects := garbage.loose_objects()):
            raise _LeftGarbage(objects)

    def for_thread(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return function  # no command ends for a copy, and the method itself is stopped before it starts a thread

    def _on_unseen(self, what: str, lines: frozenset[int], frame: FrameType) -> None:
        self._on_unknown(what, frame)  # the tracer that would follow the lines is needed to raise

    def _await_setup(self, *_: Any) -> None:
        """Do nothing, for the same reason."""

    def _judge_builtin(self, frame: FrameType, function: Any) -> None:
        # The collector may discard the coroutines of a simulated replica after the simulation has ended.
        if function is io.open and self._execution.blocks_effects and not is_auditing():
            self._on_unknown("opens a file", frame)
        else:
            super()._judge_builtin(frame, function)

    def on_file_write(self, frame: FrameType) -> None:
        self._on_unknown("opens a file for writing", frame)

    def _on_unknown(self, what: str, frame: FrameType) -> None:
        if self._is_for_method(frame):
            self._stop(what, frame)

    def _stop(self, what: str, frame: FrameType) -> None:
        self._flag(what)
        self._execution.was_stopped = True
        tracer, caller = sys.gettrace(), frame.f_back or frame
        if getattr(sys.unraisablehook, "func", None) is not _report_unless_stop:
            sys.unraisablehook = partial(_report_unless_stop, sys.unraisablehook)

        def install_again(*_: Any) -> None:
            frame.f_trace = caller.f_trace = None
            sys.settrace(tracer)
            set_hook(self)

        # A hook that raises is removed, but a ``finally`` block may follow. A tracer sees the exception before it.
        sys.settrace(lambda *_: None)
        frame.f_trace = caller.f_trace = install_again
        raise Discarded(what)


class TrialGuard(EffectGuard):
    """A guard that lets a function start although it names something unknown, and stops it only on such a line."""

    _counts_finalizers = False  # the leader has done that, and further references to the classes would mislead it

    def _on_unseen(self, what: str, lines: frozenset[int], frame: FrameType) -> None:
        self._execution.effect = ""  # the leader's hook stops looking after the first
        ProfileHook._on_unseen(self, what, lines, frame)


def guard_copies() -> None:
    """Give all copies of actors in this process a guard."""
    Execution.new_guard, Execution.new_trial_guard = EffectGuard, TrialGuard
