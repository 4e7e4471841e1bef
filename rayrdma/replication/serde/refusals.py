"""The errors for a part of a state that cannot be copied faithfully."""

from __future__ import annotations


class CannotKeep(TypeError):
    """A part of a state cannot be copied. ``advice`` says what to write instead."""

    def __init__(self, cause: str, advice: str = "") -> None:
        super().__init__(cause)
        self.advice = advice


class LosesDetail(CannotKeep):
    """A part can be pickled, but its copy behaves differently.

    A new actor is refused for it. A running one only gets a warning, because released versions have stored such parts.
    """
