"""Replays stored calls in two processes if no digest covers them, and compares the states (rule E9 in `executor`)."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

from rayrdma.framework.core.lifecycle.replay import Replay

T = TypeVar("T")
_check: ContextVar[Callable[[Replay], None] | None] = ContextVar("what to do with a finished replay", default=None)


class _Unconfirmed(BaseException):
    """Ends a first replay. Its argument has the digests that a second one must reproduce, by actor id."""


def call_confirmed(call: Callable[[Callable[[], Any]], Any], function: Callable[[], T]) -> T | str:
    """Pass a function that replays to ``call``, which runs it in a new process. Repeat that if `confirm` says so."""
    result = call(partial(_run, function, _end_if_undigested))
    if isinstance(result, _Unconfirmed):
        result = call(partial(_run, function, partial(Replay.compare, digests=result.args[0])))
    return result  # type: ignore[no-any-return]


def confirm(replayed: Replay) -> None:
    """Under `call_confirmed`, add to the differences of a finished replay where the other one has another state."""
    if (check := _check.get()) is not None:
        check(replayed)


def _run(function: Callable[[], T], check: Callable[[Replay], None]) -> T | _Unconfirmed:
    token = _check.set(check)
    try:
        return function()
    except _Unconfirmed as unconfirmed:
        return unconfirmed.with_traceback(None)
    finally:
        _check.reset(token)


def _end_if_undigested(replayed: Replay) -> None:
    if digests := replayed.unconfirmed_digests():
        raise _Unconfirmed(digests)
