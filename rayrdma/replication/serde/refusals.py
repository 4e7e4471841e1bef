"""The errors and warnings for a part of a state that cannot be copied faithfully."""

from __future__ import annotations

from contextlib import suppress
from warnings import warn


class CannotKeep(TypeError):
    """A part of a state cannot be copied. ``advice`` says what to write instead."""

    def __init__(self, cause: str, advice: str = "") -> None:
        super().__init__(cause)
        self.advice = advice


class LosesDetail(CannotKeep):
    """A part can be pickled, but its copy behaves differently.

    A new actor is refused for it. A running one only gets a warning, because released versions have stored such parts.
    """


def warn_safely(message: str) -> None:
    """Warn without raising. A filter may turn warnings into errors, which must not affect a replica."""
    with suppress(UserWarning):
        warn(message, stacklevel=2)
