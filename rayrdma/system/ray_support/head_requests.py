"""Moves the requests to Ray's head out of code that holds a lock, because a request blocks while the head is away.

Such code runs in `HeadAnswers.deferring`. Its first unanswered request then raises `NeedsHead`. The caller releases
the lock, has the request made, and runs the code again. The code must therefore have no effect before its last request.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, TypeVar

from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.ray_private import EXPORT_FUNCTION, find

T = TypeVar("T")
_ANSWERS: ContextVar[HeadAnswers] = ContextVar("the answers of Ray's head for code that must not wait for it")


class NeedsHead(BaseException):
    """The code needs an answer from the head. Like a cancellation, this passes through ``except Exception``.

    Attributes:
        ask: makes the request, and keeps its result or error for the next attempt.
    """

    def __init__(self, ask: Callable[[], None]) -> None:
        self.ask = ask


class HeadAnswers:
    """The results of the requests that have been made for some code, by their keys."""

    def __init__(self) -> None:
        self._outcomes: dict[Hashable, tuple[Any, Exception | None]] = {}

    @contextmanager
    def deferring(self) -> Iterator[None]:
        """Make `ask_head` use these answers in the block, and raise `NeedsHead` for any other."""
        token = _ANSWERS.set(self)
        try:
            yield
        finally:
            _ANSWERS.reset(token)

    def get(self, key: Hashable, request: Callable[[], T]) -> T:
        """Return the result of a request, or raise its error, or `NeedsHead` if it has not been made."""
        if key not in self._outcomes:
            raise NeedsHead(partial(self._ask, key, request))
        result, error = self._outcomes[key]
        if error is not None:
            raise error.with_traceback(None)
        return result  # type: ignore[no-any-return]

    def clear(self) -> None:
        """Forget all answers."""
        self._outcomes.clear()

    def _ask(self, key: Hashable, request: Callable[[], Any]) -> None:
        if key not in self._outcomes:  # several calls may have waited for the same
            try:
                self._outcomes[key] = request(), None
            except Exception as error:
                self._outcomes[key] = None, error


def ask_head(key: Hashable, request: Callable[[], T]) -> T:
    """Return the result of a function that talks to the head. Requests with equal keys must be interchangeable."""
    answers = _ANSWERS.get(None)
    return request() if answers is None else answers.get(key, request)


def call_with_lock(lock: AbstractContextManager[object], function: Callable[[], T]) -> T:
    """Call a function under a lock, and wait for its requests to the head without that lock."""
    answers = HeadAnswers()
    while True:
        try:
            with lock, answers.deferring():
                return function()
        except NeedsHead as need:
            head().wait_until_reachable()
            need.ask()


def export_replacements() -> list[tuple[Any, str, Any]]:
    """Return the owner, name and value of each attribute to replace, so that Ray exports tasks through `ask_head`."""
    real = find(EXPORT_FUNCTION)
    if real is None:
        return []

    @wraps(real)
    def export(manager: Any, function: Any) -> None:
        try:
            ask_head(function, partial(real, manager, function))
        except BaseException:
            function._last_export_cluster_and_job = None  # Ray has already marked it as exported
            raise

    owner, _, name = EXPORT_FUNCTION.rpartition(".")
    return [(find(owner), name, export)]
