"""A process in isolation: the caller feeds it inputs, and collects the messages and operations that it emits.

A process of the model is deterministic, so its next action depends only on the sequence of its inputs so far. That
makes it an automaton, which the `automata` module learns step by step.
"""

from __future__ import annotations

from collections.abc import Mapping
from heapq import merge
from typing import Any

from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.keys import identity
from rayrdma.model.boundary import Boundary, ByzantineBoundary
from rayrdma.model.operations import Operation
from rayrdma.model.process import Process
from rayrdma.model.regions import Record, Region
from rayrdma.model.signatures import Signatures
from rayrdma.model.tasks import Completion
from rayrdma.model.trace import snapshot
from rayrdma.model.waits import Change, Leadership, Sleep, Watch

FIRST_LEADER = 0
SLOT_NOTE = "decides in a slot"


def seed_of(scenario: Scenario) -> str:
    """Return the seed of the processes' random number generators, matching the first round of a simulation."""
    return f"{scenario.seed}/0"


class LocalProcess(Process):
    """A process that buffers its operations and messages for the caller to collect.

    Attributes:
        omega: the leader that Omega names to this process: process 0, until this process is elected.
        named: whether the process is the initial leader and has not called `elected` yet. That first call returns
            at once.
        issued: the operations issued since the caller last cleared this list.
        sent: the (receiver, message) pairs sent since the caller last cleared this list.
        notes: the (key, value) notes that the process recorded for the checks, and its decisions in slots.
    """

    def __init__(self, scenario: Scenario, id: int, regions: Mapping[str, Region], byzantine: bool) -> None:
        super().__init__(id, scenario.n, regions, scenario.memories, seed_of(scenario), scenario.graph)
        self.boundary = (ByzantineBoundary if byzantine else Boundary)(scenario.protocol.messages)
        self.byzantine = byzantine
        self.omega = FIRST_LEADER
        self.named = id == FIRST_LEADER
        self.issued: list[Operation] = []
        self.sent: list[tuple[int, Record]] = []
        self.notes: list[tuple[str, Any]] = []
        self._changes: list[Change] = []
        self._sleeps: list[Sleep] = []

    # Inputs

    def respond(self, memory: int, response: Any) -> None:
        """Deliver the response to the operation that is outstanding at ``memory``.

        Raises:
            LookupError: no operation is outstanding at that memory.
        """
        operation = self._outstanding[memory]
        if operation is None:
            raise LookupError(memory)
        self._respond(operation, snapshot(response))
        self.run_ready()

    def deliver(self, sender: int, message: Record) -> None:
        self._deliver(sender, snapshot(message), 0)
        self.run_ready()

    def elect(self) -> None:
        self.omega = self.id
        self._omega_changed()
        self.run_ready()

    def change(self) -> None:
        changes, self._changes = self.changes, []
        for change in changes:
            change.complete(None, 0)
        self.run_ready()

    def wake(self, position: int) -> None:
        """Fire the timer at ``position`` in `sleeps`."""
        sleep = self.sleeps[position]
        self._sleeps.remove(sleep)
        sleep.complete(None, 0)
        self.run_ready()

    # Pending waits

    @property
    def outstanding(self) -> list[Operation | None]:
        """The operation in flight at each memory, or None for a memory that has none."""
        return [self._outstanding[memory] for memory in self.memories]

    @property
    def queued(self) -> list[list[Operation]]:
        """For each memory, the operations that will be issued after the outstanding one completes."""
        queues = (self._queued[memory] or () for memory in self.memories)
        return [[waiting for waiting in queue if not waiting.task.fenced] for queue in queues]

    @property
    def elections(self) -> list[Leadership]:
        """The waits for leadership that some coroutine still awaits."""
        return [election for election in self._elections if awaited(election)]

    @property
    def changes(self) -> list[Change]:
        return [change for change in self._changes if awaited(change)]

    @property
    def sleeps(self) -> list[Sleep]:
        return [sleep for sleep in self._sleeps if awaited(sleep)]

    @property
    def receivers(self) -> list[Completion[Any]]:
        return [receive for receive in self._receivers if awaited(receive)]

    @property
    def inbox(self) -> list[tuple[int, Record]]:
        return [(sender, message) for _, sender, message, _ in merge(*self._inbox.values())]

    # Requests from the protocol

    def elected(self) -> Completion[None]:
        """Wait for the next election, even if this process already leads.

        Elections are bounded in number, so this also bounds a leader's retries and keeps the state space finite.
        """
        if self.named:
            self.named = False
            return self._leading
        election = Leadership(self)
        self._elections.append(election)
        return election

    def leader(self) -> int:
        return self.omega

    def _issue(self, operation: Operation) -> None:
        self.issued.append(operation)

    def _send(self, to: int, message: Record, depth: int) -> None:
        self.sent.append((to, message))

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self._sleeps.append(sleep)

    def _await_change(self, watch: Watch, change: Change) -> None:
        self._changes.append(change)

    def _make_signatures(self) -> Signatures:
        return identity(self.id, self.n).signatures(0)

    def note(self, what: str, value: Any) -> None:
        if not self.byzantine:
            self.notes.append((what, self._recorded_note(value)))

    def refuse(self, liar: int, why: str) -> None:
        pass

    def _on_decide(self) -> None:
        if self.byzantine:  # a Byzantine process's decision does not count
            self.decided = False
        elif self.slot:  # two runs that differ only in an earlier slot must not count as one outcome
            self.notes.append((SLOT_NOTE, (self.slot, self.decision)))

    def memory_answers(self, memory: int) -> bool:
        return True

    def processes_alive(self) -> int:
        return self.n


def awaited(completion: Completion[Any]) -> bool:
    """Return whether a live coroutine is still waiting for ``completion``."""
    return completion.waiter is not None and not getattr(completion.waiter, "fenced", False)
