"""The result of a check that has failed."""

from __future__ import annotations

from dataclasses import dataclass, field

from .trace import Event


@dataclass(frozen=True)
class Violation:
    """A property that did not hold.

    Attributes:
        check: the property's name, such as ``agreement`` or ``M4``.
        what: a description of what happened, usually one line.
        events: for each line of ``what``, the events of the observation that it is about. A diagram links to them.
    """

    check: str
    what: str
    events: tuple[tuple[Event, ...], ...] = field(default=(), compare=False, repr=False)

    def __str__(self) -> str:
        return f"{self.check}: {self.what}"
