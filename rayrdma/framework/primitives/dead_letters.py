"""`DeadLetter`, the public view of a queue item that has used up its attempts."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from rayrdma.model.errors import EnvironmentProblem, UsageError


@dataclass(frozen=True, repr=False)
class DeadLetter:
    """A queue item that has failed ``max_attempts`` times in `Queue.take`. `Queue.dead_letters` returns these.

    Attributes:
        id: identifies the letter within its queue.
        attempts: how many attempts failed.
        error: why the last attempt failed, in one line.
        failed_at: when the queue recorded that failure, in seconds since 1970.
    """

    id: int
    attempts: int
    error: str
    failed_at: float
    _item: Any
    _decode_error: Exception | None = None

    @property
    def item(self) -> Any:
        """The item. Raises EnvironmentProblem if it cannot be unpickled in this process."""
        if self._decode_error is not None:
            raise EnvironmentProblem(
                f"the item of dead letter {self.id} cannot be unpickled in this process; install what it needs here, "
                "or requeue or clear the letter"
            ) from self._decode_error
        return self._item

    def __repr__(self) -> str:
        item = repr(self._item) if self._decode_error is None else "<cannot be unpickled>"
        return f"DeadLetter(id={self.id}, item={item}, attempts={self.attempts}, error={self.error!r})"


def ids_of(letters: Iterable[DeadLetter | int] | None) -> list[int] | None:
    """Convert dead letters, or their ids, into a list of ids. None, which selects all letters, is returned as is.

    Raises:
        UsageError: ``letters`` is not a collection of letters or ids.
    """
    if letters is None:
        return None
    if not isinstance(letters, Iterable) or isinstance(letters, str | bytes):
        raise UsageError(f"expected a list of dead letters or their ids, not {letters!r}; pass [letter] for one letter")
    ids = [letter.id if isinstance(letter, DeadLetter) else letter for letter in letters]
    if wrong := [id for id in ids if type(id) is not int]:
        raise UsageError(f"{wrong[0]!r} is neither a dead letter nor its id; pass what dead_letters() returns")
    return ids
