"""Follows the threads that work for a command, so that their changes outside the instance are found too (rule E8).

Such a command is flagged anyway, so it only matters which of the user's functions start there.
"""

from __future__ import annotations

from _thread import RLock
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any

from rayrdma.framework.core.state_machine.events import Hook, event_frame, give_up_runs, run_with_hook, set_hook


class ThreadWatch(Hook):
    """The hook of all threads of one command.

    Args:
        on_function: gets the frame of each function that starts, until it returns True for that function.
        on_lost: is called if a thread has lost this hook before the command's end.
    Attributes:
        lock: is held during those calls. It guards the command's record.
    """

    def __init__(self, on_function: Callable[[FrameType], bool], on_lost: Callable[[], None]) -> None:
        self._on_function, self._on_lost = on_function, on_lost
        self.lock = RLock()
        self._seen: dict[int, CodeType] = {}  # the values keep the ids from being reused
        self._has_ended = False

    def for_thread(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *args: function(*args) if self._has_ended else run_with_hook(self, function, args, {})

    def on_start(self, code: CodeType) -> None:
        if self._has_ended:
            set_hook(None)
        elif id(code) not in self._seen:
            frame = event_frame()
            with self.lock:
                if not self._has_ended and self._on_function(frame):
                    self._seen[id(code)] = code

    def on_lost(self) -> None:
        with self.lock:
            if not self._has_ended:
                self._on_lost()

    def end(self) -> None:
        """End the command. A thread that outlives it continues without the hook."""
        with self.lock:
            self._has_ended = True
        give_up_runs(self)
