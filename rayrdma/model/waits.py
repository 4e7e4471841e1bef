"""The completions that a process awaits: messages, write quorums, leader changes, memory changes and timers."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Generator, Sequence
from typing import Any

from .outcomes import ACK, NAK, Outcome
from .regions import Record
from .tasks import Completion, Scheduler, Shortfall

_EMPTY_ITERATOR: Any = iter(())


class WaitContext(Scheduler):
    """The part of the `Process` interface that the completions in this module depend on.

    Attributes:
        n: the number of processes.
    """

    __slots__ = ("n",)

    n: int

    @abstractmethod
    def processes_alive(self) -> int:
        """Return how many processes appear alive. Used only to explain a blocked run; protocols must not call it."""

    @abstractmethod
    def _on_abandoned(self, receive: Receive) -> None:
        """Take note that nobody awaits a pending receive any more."""

    @abstractmethod
    def _await_change(self, watch: Watch, change: Change) -> None:
        """Complete ``change`` as soon as the watched memory may have changed since ``watch`` last woke up."""


class Quorum(Completion[Outcome]):
    """The combined outcome of the first ``need`` responses to one write that was sent to several memories.

    The result is ACK if all of those responses are ACK, otherwise NAK. NAK means *unknown*, never *not written*: any
    number of memories may hold the value (P19, section 4, on replicated memory).
    """

    __slots__ = ("nak", "need", "operations", "responses")

    def __init__(self, process: WaitContext, need: int, operations: Sequence[Completion[Outcome]]) -> None:
        super().__init__(process)
        self.need = need
        self.operations = operations
        self.responses = 0
        self.nak = False
        for operation in operations:
            if operation.done:
                self.wake(operation)
            else:
                operation.waiter = self

    def wake(self, operation: Completion[Any]) -> None:
        """Count one response. Responses after the first ``need`` are ignored."""
        if self.done:
            return
        self.responses += 1
        if operation.value is NAK:
            self.nak = True
        if operation.depth > self.depth:
            self.depth = operation.depth
        if self.responses == self.need:
            self.complete(NAK if self.nak else ACK, self.depth)

    def waiting_for(self) -> str:
        return self.process.describe_wait(self.need, self.operations)


class Receive(Completion[tuple[int, Any]]):
    """A wait for the next message of the given types, from any process or from one sender."""

    __slots__ = ("lacking", "quorum", "sender", "types")

    process: WaitContext

    def __init__(
        self,
        process: WaitContext,
        types: tuple[type[Record], ...],
        sender: int | None,
        quorum: int,
        lacking: Callable[[], str] | None,
    ) -> None:
        self.process = process  # calling the base class's constructor would double the time of this one
        self.done = False
        self.depth = 0
        self.waiter = None
        self.types = types
        self.sender = sender
        self.quorum = quorum
        self.lacking = lacking

    def detach(self) -> None:
        self.waiter = None
        if not self.done:
            self.process._on_abandoned(self)

    def waiting_for(self) -> str:
        if self.lacking is not None:
            return Shortfall(self.lacking())
        if self.quorum:
            alive = self.process.processes_alive()
            return Shortfall(f"needs {self.quorum} of {self.process.n} processes, {alive} alive")
        return f"a message {' or '.join(kind.__name__ for kind in self.types)}"


class Leadership(Completion[None]):
    """A wait until the failure detector Omega reports this process as the leader."""

    __slots__ = ()

    def __await__(self) -> Generator[Completion[Any], None, None]:
        # Fast path for the current leader: it has nothing to wait for, and its causal depth does not change.
        return _EMPTY_ITERATOR if self.done else super().__await__()

    def waiting_for(self) -> str:
        return "being the leader"


class Deposition(Completion[None]):
    """A wait until the failure detector Omega reports a leader other than ``leader``."""

    __slots__ = ("leader",)

    def __init__(self, process: WaitContext, leader: int) -> None:
        super().__init__(process)
        self.leader = leader

    def waiting_for(self) -> str:
        return f"another leader than p{self.leader}"


class Watch:
    """The state of a loop that polls one memory, or all memories if ``memory`` is None."""

    __slots__ = ("looks", "memory", "process", "seen")

    def __init__(self, process: WaitContext, memory: int | None) -> None:
        self.process = process
        self.memory = memory
        self.seen = -1
        self.looks = 0

    def changed(self) -> Completion[None]:
        """Wait until another read may return something new. This models polling without the polls that find nothing.

        The simulator knows exactly when memory changes. It lets the next reads already be in flight when the change
        takes effect, as they would be for a process that polls continuously. If all processes wait here, the run is
        blocked.
        """
        change = Change(self.process)
        self.process._await_change(self, change)
        return change


class Change(Completion[None]):
    """A wait until a register or a permission in a watched memory changes. An engine may set when it began."""

    __slots__ = ("since",)

    since: int

    @property
    def abandoned(self) -> bool:
        """Whether no task waits for this change any more."""
        return self.waiter is None or getattr(self.waiter, "fenced", False)

    def waiting_for(self) -> str:
        return "a change in memory"


class Sleep(Completion[None]):
    """A wait for a timer to expire."""

    __slots__ = ()

    def waiting_for(self) -> str:
        return "a timer"
