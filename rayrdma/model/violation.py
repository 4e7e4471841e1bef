"""The result of a check that has failed."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Violation:
    """A property that did not hold.

    Attributes:
        check: the property's name, such as ``agreement`` or ``M4``.
        what: a one-line description of what happened.
    """

    check: str
    what: str

    def __str__(self) -> str:
        return f"{self.check}: {self.what}"
