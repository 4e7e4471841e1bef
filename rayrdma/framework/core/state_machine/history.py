"""The commands since an actor's last checkpoint, from which its current state can be rebuilt."""

from __future__ import annotations

from typing import Generic, TypeVar

from rayrdma.framework.core.state_machine.background_copy import BackgroundCopy

C = TypeVar("C")


class History(Generic[C]):
    """The commands since a checkpoint. All of them stay until the next one has arrived, so its failure loses nothing.

    Attributes:
        pending: the next checkpoint, while it is being taken in the background.
        weight: the cost of keeping and replaying the commands since the newest checkpoint was started.
    """

    __slots__ = "commands", "pending", "weight"

    def __init__(self) -> None:
        self.commands: list[C] = []
        self.pending: BackgroundCopy | None = None
        self.weight = 0.0

    def set_pending(self, pending: BackgroundCopy | None) -> None:
        """Record that a checkpoint of the current state has been started. That cancels an earlier one."""
        self.pending = pending
        self.weight = 0.0

    def inherit(self, previous: History[C]) -> None:
        """Take over the commands that another history has received since its pending checkpoint was started."""
        assert previous.pending is not None
        self.commands = previous.commands[previous.pending.position :]
        self.weight = previous.weight
