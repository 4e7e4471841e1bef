"""What a protocol may do, and nothing else: the Process interface (design: the M&M model of P19, section 3).

Both engines subclass `Process`: they say how an operation is issued, how a message is sent, what time it is.
The model's own rules live here and are the same everywhere: at most one outstanding operation per (process,
memory) with later ones queued first-in first-out, delays counted by causal depth, one decision.
"""

from __future__ import annotations

import random
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from typing import Any

from rayrdma.model.cached import cached_property

from .errors import NoSuchRegister, ProtocolError, ValueTooLarge
from .graph import Graph, reach_of
from .operations import (
    CHANGE_PERMISSION,
    COMPARE_AND_SWAP,
    LOCAL,
    OPERATION_DELAYS,
    READ,
    READ_RANGE,
    READ_REGION,
    WRITE,
    WRITE_RANGE,
    Operation,
)
from .outcomes import Outcome
from .permissions import Permission
from .regions import Record, Region, Value
from .signatures import Signatures, Signed, T
from .stable import Stable
from .tasks import Completion, Event, First, Nursery, Signal, Task, Winner
from .waits import Deposition, Leadership, Quorum, Receive, Sleep, Waiting, Watch

LIFE = 1 << 40
"""Whoever comes back without its state counts on from its new life times this: higher than anything it ever used."""


class Process(Waiting):
    """One process, as its protocol sees it.

    Attributes:
        id: 0 to n - 1. Process 0 is the paper's p1.
        n: how many processes there are.
        memories: the numbers of the memories.
        graph: the shared-memory graph, if the run has one: memory p is process p's own.
        reach: the memories that it may operate on: all, or those of its closed neighbourhood in the graph.
        decision: what it decided last, or None.
        slot: in which slot; 0: it decides only once.
        decision_depth: the causal depth of its decision, in delays.
        sends: the types of messages that its protocol declares, and no others are sent over a wire; None: any.
    """

    # Of an object that has more than 30 attributes in its __dict__ CPython finds each attribute and method slowly.
    __slots__ = (
        "__dict__", "_depositions", "_elections", "_inbox", "_leading", "_outstanding", "_posted", "_queued",
        "_receivers", "_seed", "decided", "decision", "decision_depth", "graph", "memories", "observed", "reach",
        "regions", "restarts", "sends", "slot", "steps_locally",
    )  # fmt: skip

    def __init__(
        self, id: int, n: int, regions: Mapping[str, Region], memories: int, seed: str, graph: Graph | None = None
    ) -> None:
        self.id = id
        self.n = n
        self.memories = range(memories)
        self.graph = graph
        self.reach = reach_of(graph, id, memories)
        self.regions = regions
        self._seed = seed
        self.decided = False
        self.slot = 0
        self.restarts = 0
        self.steps_locally = False  # on its own memory
        self.sends: Collection[type[Record]] | None = None
        self.observed = True  # somebody wants to know what is decided in each slot
        self.decision: Value = None
        self.decision_depth = 0
        self.ready = deque()
        self._outstanding: list[Operation | None] = [None] * memories
        self._queued: list[deque[Operation] | None] = [None] * memories
        self._inbox: list[tuple[int, Record, int]] = []
        self._receivers: list[Receive] = []
        self._elections: list[Leadership] = []
        self._depositions: list[Deposition] = []
        self._leading = Leadership(self)  # what `elected` gives to the present leader
        self._leading.done, self._leading.value = True, None
        self._posted = 0

    @cached_property
    def rng(self) -> random.Random:
        """This process's own random numbers, the same for the same seed of the run."""
        return random.Random(f"{self._seed}/p{self.id}")

    @cached_property
    def stable(self) -> Stable:
        """What this process finds again if it starts anew; whatever else it knows is lost then. A local step."""
        return Stable()

    @cached_property
    def signatures(self) -> Signatures:
        """What this process signs with, and what it knows of others' signatures; made when first needed."""
        return self._make_signatures()

    def common_coin(self, number: int) -> int:
        """0 or 1, the same at every process of the run: it was shared beforehand. No model of the papers has it."""
        return random.Random(f"{self._seed}/coin/{number}").randrange(2)

    # What an engine provides

    @abstractmethod
    def leader(self) -> int:
        """The output of the failure detector Omega at this process, now."""

    @abstractmethod
    def _issue(self, operation: Operation) -> None:
        """Send an operation on its way; `_respond` is called when its response is there."""

    @abstractmethod
    def _send(self, to: int, message: Record, depth: int) -> None:
        """Send a message of this causal depth on its way."""

    @abstractmethod
    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        """Complete ``sleep`` after ``duration``."""

    @abstractmethod
    def _make_signatures(self) -> Signatures:
        """This process's own key and everybody's public ones, for this instance."""

    @abstractmethod
    def note(self, what: str, value: Any) -> None:
        """Put something into the trace, for the checks; it changes nothing. A search cuts views off at a ``lock``."""

    @abstractmethod
    def refuse(self, liar: int, why: str) -> None:
        """Say that something of ``liar``'s was not believed, for the trace; it changes nothing."""

    @abstractmethod
    def _on_decide(self) -> None:
        """The decision has just been set."""

    @abstractmethod
    def memory_answers(self, memory: int) -> bool:
        """Whether this memory is known to be alive; for the reason of a blocked run, never for a protocol."""

    # Memory operations

    def read(self, memory: int, region: str, register: int) -> Completion[Any]:
        """Read one register: its value, None if never written, or NAK. 2 delays."""
        self._check(region, register)
        return self._post(Operation(self, READ, memory, region, register, None, self.current))

    def read_region(self, memory: int, region: str) -> Completion[Any]:
        """Read a whole region as one block: the tuple of its registers' values, or NAK. 2 delays."""
        self._check(region, 0)
        return self._post(Operation(self, READ_REGION, memory, region, 0, None, self.current))

    def read_range(self, memory: int, region: str, first: int, count: int) -> Completion[Any]:
        """Read ``count`` registers from ``first`` on: the tuple of their values, or NAK. 2 delays.

        Each of them is read whole, in this order, but not all at one instant.
        """
        self._check_range(region, first, count)
        return self._post(Operation(self, READ_RANGE, memory, region, first, count, self.current))

    def write(self, memory: int, region: str, register: int, value: Any) -> Completion[Outcome]:
        """Write one register: ACK or NAK. 2 delays."""
        self._check(region, register)
        return self._post(Operation(self, WRITE, memory, region, register, value, self.current))

    def write_range(self, memory: int, region: str, first: int, values: Sequence[Any]) -> Completion[Outcome]:
        """Write ``values`` into the registers from ``first`` on: ACK, or NAK. 2 delays.

        They are written one after the other, in this order. A nak says that the last of them was not written; those
        before it may have been.
        """
        self._check_range(region, first, len(values))
        return self._post(Operation(self, WRITE_RANGE, memory, region, first, tuple(values), self.current))

    def write_all(self, memories: Collection[int], region: str, register: int, value: Any) -> list[Completion[Outcome]]:
        """Write the same on several memories in parallel: the outcomes, in their order.

        If there are none, all have acked by now, 2 delays later.
        """
        self._check(region, register)
        task = self.current
        return [self._post(Operation(self, WRITE, memory, region, register, value, task)) for memory in memories]

    def write_each(self, region: str, register: int, value: Any, need: int) -> Completion[Outcome]:
        """Write the same on every memory in parallel; the common outcome of the first ``need`` responses."""
        self._check(region, register)
        return Quorum(self, need, [self.write(memory, region, register, value) for memory in self.memories])

    def change_permission(self, memory: int, region: str, permission: Permission) -> Completion[None]:
        """Ask for a new permission. Completes in 2 delays and tells nothing: read back to know.

        Raises:
            ProtocolError: it names a process that there is not.
        """
        self._check(region, 0)
        if permission.highest >= self.n:
            raise ProtocolError(f"p{self.id} asks for {permission!r}, but there are p0 to p{self.n - 1}")
        return self._post(Operation(self, CHANGE_PERMISSION, memory, region, 0, permission, self.current))

    def compare_and_swap(self, memory: int, region: str, register: int, expected: Any, new: Any) -> Completion[Any]:
        """Atomically write ``new`` if the register holds ``expected``; the old value, or NAK. 2 delays."""
        self._check(region, register)
        return self._post(Operation(self, COMPARE_AND_SWAP, memory, region, register, (expected, new), self.current))

    def release(self, memory: int) -> None:
        """Say that nobody needs a memory any more. It may end at any time from now on, or never."""

    # Messages and time

    def send(self, to: int, message: Record) -> None:
        """Send a message; links neither lose nor duplicate. 1 delay. Never blocks.

        Raises:
            ProtocolError: the protocol does not declare messages of this type.
        """
        if self.sends is not None and type(message) not in self.sends:
            kind = type(message).__name__
            raise ProtocolError(
                f"p{self.id} sends a {kind}, which its protocol does not name in 'messages'; between real processes "
                f"only those travel: messages = ({kind}, ...)"
            )
        self._send(to, message, self.current.depth + 1)

    def broadcast(self, message: Record) -> None:
        """Send a message to every process, this one included."""
        for to in range(self.n):
            self.send(to, message)

    def receive(
        self,
        *types: type[Record],
        sender: int | None = None,
        quorum: int = 0,
        lacking: Callable[[], str] | None = None,
    ) -> Completion[tuple[int, Any]]:
        """The oldest message of one of ``types`` not yet received, of ``sender`` if it is given: (sender, message).

        Await it at once. The rest changes nothing but the reason of a blocked run: ``quorum`` processes have to answer
        in all, or what ``lacking`` says, as in "represented 4 of 8, needs > 4".
        """
        receive = Receive(self, types, sender, quorum, lacking)
        for position, (origin, message, depth) in enumerate(self._inbox):
            if receive.takes(origin, message):
                del self._inbox[position]
                receive.complete((origin, message), depth)
                return receive
        self._receivers.append(receive)
        return receive

    def has_message(self, kind: type[Record]) -> bool:
        """Whether a message of this type is there that nobody has received yet."""
        return any(isinstance(message, kind) for _, message, _ in self._inbox)

    def sleep(self, duration: float) -> Completion[None]:
        """Wait for ``duration`` delays of the simulator, or as many milliseconds of a live run."""
        sleep = Sleep(self)
        self._start_timer(sleep, duration)
        return sleep

    def watch(self, memory: int | None = None) -> Watch:
        """For a loop that polls memories, or one: look, then wait for ``watch.changed()``, then look again."""
        return Watch(self, memory)

    def elected(self) -> Completion[None]:
        """Wait until Omega outputs this process."""
        if self.leader() == self.id:
            return self._leading
        election = Leadership(self)
        self._elections.append(election)
        return election

    def deposed(self, leader: int) -> Completion[None]:
        """Wait until Omega outputs another process than ``leader``."""
        deposition = Deposition(self, leader)
        if self.leader() != leader:
            deposition.complete(None, self.current.depth)
        else:
            self._depositions = [other for other in self._depositions if other.waiter is not None]
            self._depositions.append(deposition)
        return deposition

    # Signatures

    def sign(self, role: str, value: T) -> Signed[T]:
        """Sign ``value`` for one ``role`` in this instance. No delay: a local step."""
        return self.signatures.sign(role, value)

    def valid(self, role: str, signed: Signed[Any]) -> bool:
        """Whether ``signed.signer`` signed this value for this role in this instance."""
        return self.signatures.valid(role, signed)

    # Structured concurrency

    def nursery(self) -> Nursery:
        """A block that tasks do not outlive: ``with process.nursery() as nursery: ...``."""
        return Nursery(self)

    def event(self) -> Event[Any]:
        """Something that tasks of this process tell each other once."""
        return Event(self)

    def signal(self) -> Signal:
        """Something that tasks of this process tell each other again and again."""
        return Signal(self)

    def first(self, need: int, completions: Iterable[Completion[Any]]) -> First:
        """The values of the first ``need`` of ``completions``, in the order in which they come."""
        return First(self, need, completions)

    async def race(self, *contestants: Coroutine[Any, None, Any]) -> Any:
        """Run all; return the result of the first to finish and fence the others.

        They are started in order, and if one finishes at once those after it never start.
        """
        tasks: list[Task[Any]] = []
        try:
            for contestant in contestants:
                task: Task[Any] = Task(self, contestant, self.current.depth)
                tasks.append(task)
                task.step()
                if task.done:
                    break
            return (await Winner(self, tasks))[0]
        finally:
            for task in tasks:
                task.fence()
            for late in contestants[len(tasks) :]:  # one that never started would warn that nobody awaited it
                late.close()

    # Decision

    def decide(self, value: Value, slot: int = 0, depth: int | None = None) -> None:
        """Decide, once; or, where agreement goes on, once for each slot: 1, 2, ... A snapshot may skip some of them.

        ``depth`` is how many delays that took; None: as many as this task has behind it.

        Raises:
            ProtocolError: it has decided before, or in this slot or a later one.
        """
        if self.decided and slot <= self.slot:
            raise ProtocolError(
                f"p{self.id} decided {self.decision!r} and then {value!r}"
                + (f" in slot {slot}, after slot {self.slot}" if slot else "; a process decides once")
            )
        self.decided = True
        self.slot = slot
        self.decision = value
        self.decision_depth = self.current.depth if depth is None else depth
        self._on_decide()

    # What engines call

    def start(self, coroutine: Coroutine[Any, None, Any]) -> Task[Any]:
        """Start the protocol's main task at depth 0."""
        task = self.current = Task(self, coroutine, 0)
        task.step()
        return task

    def restart(self, writes: int | None) -> None:
        """Lose all but the first so many writes to stable storage. Operations that were issued go their way."""
        self.restarts += 1
        self.stable = self.stable.first(writes)
        self.decided, self.decision, self.slot = False, None, 0
        self._inbox, self._receivers, self._elections, self._depositions = [], [], [], []
        self._queued = [None] * len(self._queued)
        self.ready.clear()

    def _check(self, region: str, register: int) -> None:
        try:
            there = 0 <= register < self.regions[region].registers
        except KeyError:
            raise NoSuchRegister(
                f"there is no region {region!r}; the protocol declares {', '.join(self.regions) or 'none'}"
            ) from None
        if not there:
            self.regions[region].check_register(register)

    def _check_range(self, region: str, first: int, count: int) -> None:
        self._check(region, first)
        if count < 1:
            raise ProtocolError(f"a range of {count} registers of region {region!r} makes no sense; take at least one")
        self._check(region, first + count - 1)

    def _post(self, operation: Operation) -> Operation:
        """Issue now, or after the one that is outstanding on the same memory."""
        memory = operation.memory
        if self._outstanding[memory] is None:
            self._outstanding[memory] = operation
            self._posted += 1
            operation.number = self._posted
            self._issue(operation)
        else:
            queue = self._queued[memory]
            if queue is None:
                queue = self._queued[memory] = deque()
            queue.append(operation)
        return operation

    def delays_of(self, operation: Operation) -> int:
        """How many it takes: none if it is a local step, else two."""
        local = self.steps_locally and operation.memory == self.id and operation.kind in LOCAL
        return 0 if local else OPERATION_DELAYS

    def _respond(self, operation: Operation, response: Any) -> None:
        """The response to an outstanding operation is there."""
        memory = operation.memory
        self._outstanding[memory] = None
        depth = operation.depth + self.delays_of(operation)
        queue = self._queued[memory]
        while queue:
            following = queue.popleft()
            if not following.task.fenced:  # what an abandoned attempt had queued is never issued
                if depth > following.depth:
                    following.depth = depth
                try:
                    self._post(following)
                except ValueTooLarge as error:  # outside the task that wrote the value
                    self._on_error(error)
                    raise
                break
        operation.complete(response, depth)

    def _deliver(self, sender: int, message: Record, depth: int) -> None:
        """A message has arrived."""
        receivers = self._receivers = [receive for receive in self._receivers if receive.waiter is not None]
        for position, receive in enumerate(receivers):
            if receive.takes(sender, message):
                del receivers[position]
                receive.complete((sender, message), depth)
                return
        self._inbox.append((sender, message, depth))

    def _omega_changed(self) -> None:
        """Omega's output at this process is another one than before."""
        if not (self._elections or self._depositions):
            return
        leader = self.leader()
        for deposition in self._depositions:
            if deposition.leader != leader and not deposition.done:
                deposition.complete(None, 0)
        if self._elections and leader == self.id:
            elections, self._elections = self._elections, []
            for election in elections:
                election.complete(None, 0)

    def describe_wait(self, need: int, members: Sequence[Completion[Any]]) -> str:
        missing = [member for member in members if not member.done]
        memories = [memory for member in missing if (memory := member.awaited_memory()) is not None]
        if memories and (need > 1 or len(memories) == len(missing)):  # else a race of one with something else
            dead = sum(not self.memory_answers(memory) for memory in memories)
            return f"needs {need} of {len(members)} memories, {len(members) - dead} alive"
        waits = dict.fromkeys(member.waiting_for() for member in missing)
        lacking = [wait for wait in waits if says_what_lacks(wait)]  # what can never come says the most
        return " or ".join(lacking or waits) or "nothing"


def says_what_lacks(wait: str) -> bool:
    """Whether the reason of a wait is a number that can not be reached, and not just what is waited for."""
    return "needs " in wait
