"""Tells the hook when a running function reaches one of its lines, or returns."""

from __future__ import annotations

from collections.abc import Callable
from types import FrameType
from typing import Any

from rayrdma.framework.core.state_machine.events import end_lines, report_lines, report_returns

LineHandler = Callable[[FrameType], bool]
"""Is called before each line, until it returns True."""


class FrameWatch:
    """The frames that the hook follows. Only a few functions need this, because it slows them down.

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
        if not report_lines(frame):
            return False
        self._on_line.setdefault(frame, []).append(handler)
        self._follow(frame)
        return True

    def _follow(self, frame: FrameType) -> list[Callable[[Any], object]]:
        report_returns(frame.f_code)
        return self.on_return.setdefault(frame, [])

    def reach_line(self, frame: FrameType) -> None:
        """Call the handlers of a frame that starts a line."""
        if handlers := self._on_line.get(frame):
            handlers[:] = [handler for handler in handlers if not handler(frame)]
            if not handlers:
                self._stop_tracing(frame)

    def _stop_tracing(self, frame: FrameType) -> None:
        if self._on_line.pop(frame, None) is not None and not self._on_line:
            end_lines()

    def leave(self, frame: FrameType, result: Any) -> None:
        """Stop following a frame that returns."""
        self._stop_tracing(frame)
        for handler in self.on_return[frame]:
            handler(result)
        del self.on_return[frame]

    def clear(self) -> None:
        """Stop following the frames whose return was missed, because the hook was replaced or interrupted."""
        for frame in [*self._on_line]:
            self._stop_tracing(frame)
        self.on_return.clear()
        self.on_call.clear()
