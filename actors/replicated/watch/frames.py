"""Tells the hook when a running function reaches one of its lines, or returns."""

from __future__ import annotations

from collections.abc import Callable
from sys import gettrace, settrace
from types import FrameType
from typing import Any

from rayrdma.actors.replicated.watch.events import report_returns

LineHandler = Callable[[FrameType], bool]
"""Is called before each line, until it returns True."""


class FrameWatch:
    """The frames that the hook follows. Only a few functions need this, because a tracer slows all code down.

    Attributes:
        on_return: what to call with the result when each of those frames returns or is suspended.
        on_call: what to call with each frame that starts, until the command ends.
    """

    def __init__(self) -> None:
        self.on_return: dict[FrameType, list[Callable[[Any], object]]] = {}
        self.on_call: list[Callable[[FrameType], object]] = []
        self._on_line: dict[FrameType, list[LineHandler]] = {}

    def add_return_handler(self, frame: FrameType, handler: Callable[[Any], object]) -> None:
        """Add to `on_return`."""
        self._follow(frame).append(handler)

    def add_line_handler(self, frame: FrameType, handler: LineHandler) -> bool:
        """Follow the lines of a frame. Return False if that is impossible, because a debugger or coverage does."""
        if gettrace() not in (None, _ignore):
            return False
        settrace(_ignore)
        frame.f_trace = self._trace
        self._on_line.setdefault(frame, []).append(handler)
        self._follow(frame)
        return True

    def _follow(self, frame: FrameType) -> list[Callable[[Any], object]]:
        report_returns(frame.f_code)
        return self.on_return.setdefault(frame, [])

    def _trace(self, frame: FrameType, event: str, _: Any) -> None:
        if event == "line" and (handlers := self._on_line.get(frame)):
            handlers[:] = [handler for handler in handlers if not handler(frame)]
            if not handlers:
                self._stop_tracing(frame)

    def _stop_tracing(self, frame: FrameType) -> None:
        if self._on_line.pop(frame, None) is not None:
            frame.f_trace = None
            if not self._on_line and gettrace() is _ignore:
                settrace(None)

    def leave(self, frame: FrameType, result: Any) -> None:
        """Stop following a frame that returns."""
        self._stop_tracing(frame)
        for handler in self.on_return.pop(frame):
            handler(result)

    def clear(self) -> None:
        """Stop following the frames whose return was missed, because the hook was replaced or interrupted."""
        for frame in [*self._on_line]:
            self._stop_tracing(frame)
        self.on_return.clear()
        self.on_call.clear()


def _ignore(*_: Any) -> None:
    """The thread's tracer, without which Python calls that of no frame."""
