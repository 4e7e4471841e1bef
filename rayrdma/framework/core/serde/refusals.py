"""The errors and warnings for a part of a state that cannot be copied faithfully."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from warnings import warn

from rayrdma.framework.core.serde.references import follows
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process


class CannotKeep(TypeError):
    """A part of a state cannot be copied. ``advice`` says what to write instead."""

    def __init__(self, cause: str, advice: str = "") -> None:
        super().__init__(cause)
        self.advice = advice


class LosesDetail(CannotKeep):
    """A part can be pickled, but its copy behaves differently.

    It is refused in a new actor, and in the checked call that adds it. After another call, no snapshot may drop it
    (see `values.refusing_losses`). A state that a release has stored must open, so its restore only warns.
    """


class Leak(str):
    """A kind of loss by which a copy would store a credential. No base may have one in a task."""


_losses: dict[str, str] = per_process(dict)
"""The message for each kind of loss that this process has met, the oldest first."""
_collected: ContextVar[dict[str, str]] = ContextVar("the losses of the state that is copied")
_is_tolerated = ContextVar("the state is being restored", default=False)


@contextmanager
def tolerating_resources() -> Iterator[None]:
    """Only warn of such parts in the ``with`` block. Calls that a release has stored may create them."""
    token = _is_tolerated.set(True)
    try:
        yield
    finally:
        _is_tolerated.reset(token)


def stop_tolerating() -> None:
    """End the effect of `tolerating_resources` early, because this release has stored the calls."""
    _is_tolerated.set(False)


def is_tolerated() -> bool:
    """Return whether `tolerating_resources` applies."""
    return _is_tolerated.get()


@contextmanager
def collecting_losses() -> Iterator[dict[str, str]]:
    """Yield a dict that receives the message of each `report_lost_part` in the ``with`` block, by its kind."""
    losses: dict[str, str] = {}
    token = _collected.set(losses)
    try:
        yield losses
    finally:
        _collected.reset(token)


def refuse_lost_setting(message: str) -> None:
    """Raise UsageError for a seed or a decimal context that an instance cannot keep, unless a release has stored it."""
    if is_tolerated() or not follows(rules.REFUSED_LOST_SETTINGS):
        warn_safely(message)
        return
    _losses.setdefault(message, message)  # so that a checked call is also rolled back
    raise UsageError(message)


def report_lost_part(kind: str, message: str) -> None:
    """Report a part of an instance that its copy lacks, to `collecting_losses` or else to `report_loss`."""
    if (losses := _collected.get(None)) is None:
        report_loss(kind, message)
    else:
        losses.setdefault(kind, message)


def report_loss(kind: str, message: str) -> None:
    """Report that a copy will lack something. The leader refuses a checked call that causes a new kind of loss.

    Otherwise the call is already in the log, as those of released versions are, and only the warning remains.
    """
    _losses.setdefault(kind, message)
    warn_safely(message)


def first_new_loss(losses: dict[str, str]) -> str:
    """Return the message of the first loss of a kind that has not been reported; empty if there is none."""
    return next((message for kind, message in losses.items() if kind not in _losses), "")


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
