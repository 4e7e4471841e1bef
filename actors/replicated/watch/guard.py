"""Stops the coroutines of a copy before they reach anything unknown (rule E7 in `executor`).

A replica runs waiting coroutines again to check a base, and runs their cleanup when it discards them. Their effects
have happened, or will, on the leader.
"""

from __future__ import annotations

from collections.abc import Callable
from sys import gettrace, settrace
from types import FrameType
from typing import Any

from rayrdma.actors.replicated.watch.hook import ProfileHook
from rayrdma.replication.coroutines.event_loop.tasks import Discarded
from rayrdma.replication.serde.collector import without_collections
from rayrdma.replication.state_machine.events import set_hook
from rayrdma.replication.state_machine.execution import Execution


class EffectGuard(ProfileHook):
    """A hook that raises where the leader's would flag the call."""

    def run(self, cls: type, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        # A collection would run the finalizers of unrelated objects here, and the guard would cut those short.
        return without_collections(super().run, cls, function, args, kwargs)

    def for_thread(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return function  # no command ends for a copy, and the method itself is stopped before it starts a thread

    def _on_unseen(self, what: str, lines: frozenset[int], frame: FrameType) -> None:
        self._on_unknown(what, frame)  # the tracer that would follow the lines is needed to raise

    def _await_setup(self, *_: Any) -> None:
        """Do nothing, for the same reason."""

    def _on_unknown(self, what: str, frame: FrameType) -> None:
        if not self._is_for_method(frame):
            return
        self._flag(what)
        tracer, caller = gettrace(), frame.f_back or frame

        def install_again(*_: Any) -> None:
            frame.f_trace = caller.f_trace = None
            settrace(tracer)
            set_hook(self)

        # A hook that raises is removed, but a ``finally`` block may follow. A tracer sees the exception before it.
        settrace(lambda *_: None)
        frame.f_trace = caller.f_trace = install_again
        raise Discarded(what)


def guard_copies() -> None:
    """Give all copies of actors in this process a guard."""
    Execution.new_guard = EffectGuard
