"""The errors and warnings for a part of a state that cannot be copied faithfully."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from warnings import warn

from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process


class CannotKeep(TypeError):
    """A part of a state cannot be copied. ``advice`` says what to write instead."""

    def __init__(self, cause: str, advice: str = "") -> None:
        super().__init__(cause)
        self.advice = advice


class LosesDetail(CannotKeep):
    """A part can be pickled, but its copy behaves differently.

    It is refused in a new actor, and in the call that adds it. A state that already has it must remain usable, so
    pickling that only calls `report_loss`.
    """


_losses: dict[str, str] = per_process(dict)
"""The message for each kind of loss that this process has met, the oldest first."""


def report_loss(kind: str, message: str) -> None:
    """Report that a copy will lack something. The leader refuses a checked call that causes a new kind of loss.

    Otherwise the call is already in the log, as those of released versions are, and only the warning remains.
    """
    _losses.setdefault(kind, message)
    warn_safely(message)


def watch_losses() -> Callable[[], None]:
    """Return a function that raises UsageError if a new kind of loss has been reported since."""
    known = len(_losses)

    def check() -> None:
        # Forget them, because the call is rolled back, and its retry must be refused too.
        if new := [_losses.pop(kind) for kind in [*_losses][known:]]:
            raise UsageError(new[0])

    return check


def warn_safely(message: str) -> None:
    """Warn without raising. A filter may turn warnings into errors, which must not affect a replica."""
    with suppress(UserWarning):
        warn(message, stacklevel=2)
