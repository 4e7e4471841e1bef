"""An object whose methods change all that they should, or nothing: what raised an exception leaves no trace.

To copy the state before each command would take as long as the state is large. So it is copied every so many commands
only, and those since then are kept: after an exception they are carried out again, on the copy.
"""

from __future__ import annotations

from typing import Any

from rayrdma.replication.consensus.interface import NEVER, Moment
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.outbox import removed_positions

KEPT = 64
"""Commands between two copies. More make each command cheaper, and each exception dearer."""


class AtomicMachine(ObjectMachine):
    """An `ObjectMachine` whose commands change nothing if they raise an exception."""

    def _become(self, value: Any, version: bytes) -> None:
        super()._become(value, version)
        self._copy = b""
        # The commands since then, each with how many messages waited and with its `removed_positions`.
        self._since: list[tuple[str, bytes, Moment, int, tuple[int, ...]]] = []

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Call a method of the object, as `ObjectMachine.call`."""
        # Commands of one moment draw random numbers one after the other, so they stay together.
        full = len(self._since) >= KEPT and self._since[-1][2] != moment
        if moment is not NEVER and (full or not self._copy):
            self._copy, self._since = self.packed(), []
        return super().call(method, arguments, moment)

    def carry_out(self, method: str, arguments: bytes) -> bytes:
        """What a method returns, packed. What it raises is raised, and the state is what it was before."""
        if self.moment is NEVER:  # it only reads
            return super().carry_out(method, arguments)
        try:
            answer = super().carry_out(method, arguments)
        except BaseException:
            self._go_back()
            raise
        removed = removed_positions(self.outgoing) if self.outgoing else ()
        self._since.append((method, arguments, self.moment, self.waiting, removed))
        return answer

    def _go_back(self) -> None:
        copy, since, present = self._copy, self._since, self.moment
        self._become(load(copy), self.version)
        try:
            for method, arguments, self.moment, self.waiting, removed in since:
                self.mail.repeating = {*removed}
                super().carry_out(method, arguments)
                self.outgoing = []  # the mail has these already
        finally:
            self.mail.repeating = None
        self._copy, self._since, self.moment = copy, since, present
