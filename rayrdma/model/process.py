"""The `Process` interface: everything that a protocol may do in the message-and-memory model (P19, section 3).

Both engines, the simulator and Ray, subclass `Process` to define how operations are issued, how messages are sent and
how time passes. This module enforces the rules that they share: a process has at most one outstanding operation per
memory and later ones wait in a FIFO queue, delays are counted by causal depth, and a process decides once.

A *memory* is a set of registers that processes access remotely. Its registers are grouped into *regions*, each with one
permission. A memory responds NAK to an operation that the permission forbids. A *delay* is the unit of time: a message
takes 1 and a memory operation 2. An event's *causal depth* is the number of delays in the longest chain that led to it.
*Omega* is the failure detector that eventually reports the same correct leader to all processes.
"""

from __future__ import annotations

import math
import random
from abc import abstractmethod
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from operator import index
from types import NoneType
from typing import Any

from rayrdma.model.cached import cached_property

from .boundary import Boundary
from .errors import NoSuchRegister, NoTime, ProtocolError
from .graph import Graph, reachable_memories
from .inbox import MAX_SCANNED_ARRIVALS, MAX_SCANNED_RECEIVES, Arrival, IndexedArrivals, IndexedReceives
from .operations import (
    CHANGE_PERMISSION,
    COMPARE_AND_SWAP,
    LOCAL_STEP_KINDS,
    OPERATION_DELAYS,
    READ,
    READ_KINDS,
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
from .source_location import caller_location
from .stable import Stable
from .tasks import Completion, Event, First, Nursery, Shortfall, Signal, Task, Winner
from .waits import Deposition, Leadership, Quorum, Receive, Sleep, WaitContext, Watch

COUNTS_PER_INCARNATION = 1 << 40
"""The range of counter values reserved for each incarnation of a process, which lasts until its next restart.

A process that restarts without its state counts from its incarnation number times this value, which is higher than any
number that it used before.
"""
MAX_LISTED_MEMORIES = 64
"""With more memories, a process keeps entries only for those that it uses. Lists would take n² words in all."""


def _table_by_memory(memories: int) -> Any:
    """Return a table that has None for each memory."""
    return [None] * memories if memories <= MAX_LISTED_MEMORIES else defaultdict(NoneType)


class Process(WaitContext):
    """One process, as seen by the protocol that runs on it.

    Attributes:
        id: the process id, from 0 to n - 1. Process 0 is the paper's p1.
        n: the number of processes.
        memories: the ids of all memories.
        graph: the shared-memory graph, in which process p owns memory p; None if the run has no graph.
        reach: the memories that this process may access: its own and its neighbours' in a graph, otherwise all.
        duration: the time by `now` at which the round is stopped, or None if the run has no duration.
        decision: the value that this process decided last, or None.
        decided_before_restart: whether an earlier incarnation has made the process's single decision.
        slot: the log slot of the last decision; 0 for a protocol that decides only once.
        decision_depth: the causal depth of the last decision, in delays.
        boundary: what every message and stored value passes through; None if the engine's caller is trusted.
    """

    # Use slots, because CPython's lookups are slow on an object with more than 30 entries in its __dict__.
    __slots__ = (
        "__dict__", "_arrivals", "_depositions", "_elections", "_inbox", "_leading", "_outstanding", "_posted",
        "_queued", "_receivers", "_seed", "boundary", "decided", "decided_before_restart", "decision",
        "decision_depth", "graph", "memories", "observed", "reach", "regions", "restarts", "slot", "steps_locally",
    )  # fmt: skip

    duration: float | None = None  # an engine sets it only in a run that has one

    def __init__(
        self, id: int, n: int, regions: Mapping[str, Region], memories: int, seed: str, graph: Graph | None = None
    ) -> None:
        self.id = id
        self.n = n
        self.memories = range(memories)
        self.graph = graph
        self.reach = reachable_memories(graph, id, memories)
        self.regions = regions
        self._seed = seed
        self.decided = self.decided_before_restart = False
        self.slot = 0
        self.restarts = 0
        self.steps_locally = False  # whether reads and writes of its own memory take no delay
        self.boundary: Boundary | None = None
        self.observed = True  # whether an observer needs the decision of every slot
        self.decision: Value = None
        self.decision_depth = 0
        self.ready = []
        self._outstanding: list[Operation | None] = _table_by_memory(memories)
        self._queued: list[deque[Operation] | None] = _table_by_memory(memories)
        # The messages that have not been received, by type, so that a `receive` does not scan those of other types.
        self._inbox: dict[type[Record], deque[Arrival] | IndexedArrivals] = {}
        self._arrivals = 0
        self._receivers: list[Receive] | IndexedReceives = []
        self._elections: list[Leadership] = []
        self._depositions: list[Deposition] = []
        self._leading = Leadership(self)  # reused by `elected` whenever this process is already the leader
        self._leading.done, self._leading.value = True, None
        self._posted = 0

    @cached_property
    def rng(self) -> random.Random:
        """This process's private random number generator, seeded from the run's seed and the process id."""
        return random.Random(f"{self._seed}/p{self.id}")

    @cached_property
    def stable(self) -> Stable:
        """This process's stable storage, the only state that survives a restart. Accessing it takes no delay."""
        return Stable()

    @cached_property
    def signatures(self) -> Signatures:
        """The object with which this process signs values and verifies signatures, created on first use."""
        return self._make_signatures()

    def common_coin(self, number: int) -> int:
        """Return toss ``number`` of a pre-shared coin: 0 or 1, and the same at every process of the run.

        This is an extension. The models of P18 and P19 have no common coin.
        """
        return random.Random(f"{self._seed}/coin/{number}").randrange(2)

    # Methods that an engine implements

    @abstractmethod
    def leader(self) -> int:
        """Return the process that the failure detector Omega currently reports as the leader to this process."""

    @abstractmethod
    def _issue(self, operation: Operation) -> None:
        """Send an operation to its memory. The engine must call `_respond` when the response arrives."""

    @abstractmethod
    def _send(self, to: int, message: Record, depth: int) -> None:
        """Send a message to process ``to``, tagged with its causal depth."""

    @abstractmethod
    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        """Complete ``sleep`` after ``duration``."""

    def _clock(self) -> float:
        """Return the milliseconds since the round's start by this process's clock, or 0 if the engine has no time."""
        return 0

    @abstractmethod
    def _make_signatures(self) -> Signatures:
        """Create the signer and verifier for this protocol instance, from the private key and all public keys."""

    @abstractmethod
    def note(self, what: str, value: Any) -> None:
        """Record ``value`` in the trace under the label ``what``, for the checks. The protocol is not affected.

        A number is also a *sample*, which `Observation.samples` and `Result.samples` have even without a trace.

        A view-based protocol should use the label ``"lock"`` when it locks a value, because the schedule explorer
        forces view changes at those points.
        """

    @abstractmethod
    def refuse(self, liar: int, why: str) -> None:
        """Record in the trace that this process rejected data as invalid. Nothing else changes.

        Args:
            liar: the id of the process that produced the data.
            why: the reason for the rejection.
        """

    @abstractmethod
    def _on_decide(self) -> None:
        """Notify the engine that `decide` has just recorded a decision."""

    @abstractmethod
    def memory_answers(self, memory: int) -> bool:
        """Return whether a memory is known to be alive. It explains blocked runs; protocols must not call it."""

    # Memory operations

    def read(self, memory: int, region: str, register: int) -> Completion[Any]:
        """Read one register, in 2 delays. The result is its value, None if it was never written, or NAK."""
        self._check_register(region, register)
        return self._post(Operation(self, READ, memory, region, register, None, self.current))

    def read_region(self, memory: int, region: str) -> Completion[Any]:
        """Read a whole region in one operation, in 2 delays. The result is a tuple of its registers' values, or NAK."""
        self._check_register(region, 0)
        return self._post(Operation(self, READ_REGION, memory, region, 0, None, self.current))

    def read_range(self, memory: int, region: str, first: int, count: int) -> Completion[Any]:
        """Read ``count`` registers starting at ``first``, in 2 delays. The result is a tuple of values, or NAK.

        The registers are read in order. Each is read atomically, but the range as a whole is not.
        """
        self._check_range(region, first, count := self._integer(count, "a count"))
        return self._post(Operation(self, READ_RANGE, memory, region, first, count, self.current))

    def write(self, memory: int, region: str, register: int, value: Any) -> Completion[Outcome]:
        """Write one register, in 2 delays. The result is ACK, or NAK if this process may not write the region."""
        self._check_register(region, register)
        return self._post(Operation(self, WRITE, memory, region, register, value, self.current))

    def write_range(self, memory: int, region: str, first: int, values: Sequence[Any]) -> Completion[Outcome]:
        """Write ``values`` to consecutive registers starting at ``first``, in 2 delays. The result is ACK or NAK.

        The registers are written one at a time, in order. NAK means that the last one was not written; earlier ones may
        have been.
        """
        self._check_range(region, first, len(values))
        return self._post(Operation(self, WRITE_RANGE, memory, region, first, tuple(values), self.current))

    @property
    def has_local_memories(self) -> bool:
        """Whether a write that `write_all` completes at once was a local one, and so has cost next to nothing."""
        return True

    def write_all(self, memories: Collection[int], region: str, register: int, value: Any) -> list[Completion[Outcome]]:
        """Write one value to several memories in parallel, and return one completion per memory, in order.

        An engine may return an empty list instead, which means that all memories have already acknowledged and the 2
        delays have been counted.
        """
        self._check_register(region, register)
        task = self.current
        return [self._post(Operation(self, WRITE, memory, region, register, value, task)) for memory in memories]

    def write_each(self, region: str, register: int, value: Any, need: int) -> Completion[Outcome]:
        """Write one value to all memories, and wait for a quorum of ``need`` responses.

        The result is ACK if all of those responses are ACK, and NAK otherwise.
        """
        self._check_register(region, register)
        return Quorum(self, need, [self.write(memory, region, register, value) for memory in self.memories])

    def change_permission(self, memory: int, region: str, permission: Permission) -> Completion[None]:
        """Request a new permission for a region, in 2 delays.

        The result is always None: it does not reveal whether the memory accepted the change. Access the region to find
        out.

        Raises:
            ProtocolError: the permission names a process that does not exist.
        """
        self._check_register(region, 0)
        if permission.highest >= self.n:
            raise ProtocolError(f"p{self.id} requests {permission!r}, but the processes are p0 to p{self.n - 1}")
        return self._post(Operation(self, CHANGE_PERMISSION, memory, region, 0, permission, self.current))

    def compare_and_swap(self, memory: int, region: str, register: int, expected: Any, new: Any) -> Completion[Any]:
        """Atomically write ``new`` if the register holds ``expected``, in 2 delays. Return the old value or NAK."""
        self._check_register(region, register)
        return self._post(Operation(self, COMPARE_AND_SWAP, memory, region, register, (expected, new), self.current))

    def release(self, memory: int) -> None:
        """Declare that no process needs ``memory`` any more. The engine may stop it at any later time, or never."""

    # Messages and time

    def send(self, to: int, message: Record) -> None:
        """Send a message without blocking. By default, delivery takes 1 delay, and no message is lost.

        Raises:
            ProtocolError: there is no such process, or the message does not fit a type that the protocol declares.
        """
        if (boundary := self.boundary) is not None:
            if type(to) is not int or to < 0 or to >= self.n:
                to = self._party(to, "process", self.n)
            if message is boundary.last_sent:  # a process usually sends one message many times
                message = boundary.last_arrived
            elif (arrived := boundary.message(self.id, message)) is not None:
                message = arrived
            else:
                return
        self._send(to, message, self.current.depth + 1)

    def broadcast(self, message: Record) -> None:
        """Send a message to every process, this one included."""
        if self.boundary is None:  # a subclass may override `send`
            for to in range(self.n):
                self.send(to, message)
        elif (arrived := self.boundary.message(self.id, message)) is not None:
            depth = self.current.depth + 1
            for to in range(self.n):
                self._send(to, arrived, depth)

    def receive(
        self,
        *types: type[Record],
        sender: int | None = None,
        quorum: int = 0,
        lacking: Callable[[], str] | None = None,
    ) -> Completion[tuple[int, Any]]:
        """Wait for the oldest unreceived message of one of ``types``. The result is (sender, message).

        Await the returned completion immediately. ``quorum`` and ``lacking`` affect only how a blocked run is
        explained.

        Args:
            sender: if given, accept messages only from this process.
            quorum: how many processes the caller needs to hear from in total.
            lacking: a function that describes what is missing, such as "represented 4 of 8, needs > 4".
        """
        if sender is not None and type(sender) is not int:
            sender = self._integer(sender, "a sender")
        receive = Receive(self, types, sender, quorum, lacking)
        # With many processes, even an empty inbox costs a cache miss, so first ask whether it has ever been used.
        if self._arrivals and self._inbox and (arrival := self._take_oldest(types, sender)) is not None:
            _, origin, message, depth = arrival
            receive.complete((origin, message), depth)
        else:
            self._receivers.append(receive)
        return receive

    def _take_oldest(self, types: tuple[type[Record], ...], sender: int | None) -> Arrival | None:
        """Remove and return the oldest matching message of the inbox, if there is one."""
        oldest = None
        for kind, arrivals in self._inbox.items():
            if issubclass(kind, types):
                first = next(iter(arrivals)) if sender is None else self._oldest_from(kind, sender)
                if first is not None and (oldest is None or first[0] < oldest[0]):
                    oldest = first
        if oldest is not None:
            kind = type(oldest[2])
            self._inbox[kind].remove(oldest)
            if not self._inbox[kind]:
                del self._inbox[kind]
        return oldest

    def _oldest_from(self, kind: type[Record], sender: int) -> Arrival | None:
        arrivals = self._inbox[kind]
        if isinstance(arrivals, deque):
            if len(arrivals) <= MAX_SCANNED_ARRIVALS:
                return next((each for each in arrivals if each[1] == sender), None)
            arrivals = self._inbox[kind] = IndexedArrivals(arrivals)
        return arrivals.oldest_from(sender)

    def has_message(self, kind: type[Record]) -> bool:
        """Return whether a message of this type has arrived and has not been received yet."""
        return any(issubclass(arrived, kind) for arrived in self._inbox)

    def now(self) -> float:
        """Return the time since the start of the round by this process's clock, in the unit of `sleep`.

        Raises:
            ProtocolError: the run has no time, as in a play or an exhaustive search.
        """
        if not self._has_time():
            raise NoTime(
                f"p{self.id} calls now(), but a play, an exhaustive search and a process that others repeat have no "
                f"time; use `rayrdma run`, or explore with the default strategy ({caller_location()})"
            )
        return self._clock()

    def _has_time(self) -> bool:
        """Return whether the engine has a clock."""
        return False

    def sleep(self, duration: float) -> Completion[None]:
        """Wait for ``duration``, measured in delays in the simulator and in milliseconds in a live run."""
        if not duration < math.inf:
            raise ProtocolError(f"p{self.id} sleeps for {duration}; pass a finite number ({caller_location()})")
        sleep = Sleep(self)
        self._start_timer(sleep, duration)
        return sleep

    def watch(self, memory: int | None = None) -> Watch:
        """Return a `Watch` for a loop that polls one memory, or all memories if ``memory`` is None.

        The loop reads, awaits ``watch.changed()``, and reads again.
        """
        return Watch(self, memory)

    def elected(self) -> Completion[None]:
        """Wait until Omega reports this process as the leader."""
        if self.leader() == self.id:
            return self._leading
        election = Leadership(self)
        self._elections.append(election)
        return election

    def deposed(self, leader: int) -> Completion[None]:
        """Wait until Omega reports a process other than ``leader`` as the leader."""
        deposition = Deposition(self, leader)
        if self.leader() != leader:
            deposition.complete(None, self.current.depth)
        else:
            self._depositions = [other for other in self._depositions if other.waiter is not None]
            self._depositions.append(deposition)
        return deposition

    # Signatures

    def sign(self, role: str, value: T) -> Signed[T]:
        """Sign ``value``, with no delay. The signature is valid only in this run of the protocol and for ``role``.

        A role is a label for the signature's purpose, such as a voting phase.
        """
        return self.signatures.sign(role, value)

    def valid(self, role: str, signed: Signed[Any]) -> bool:
        """Return whether ``signed.signer`` signed this value for this role in this protocol instance."""
        return self.signatures.valid(role, signed)

    # Structured concurrency

    def nursery(self) -> Nursery:
        """Return a scope that stops its tasks on exit: ``with process.nursery() as nursery: ...``."""
        return Nursery(self)

    def event(self) -> Event[Any]:
        """Return a one-time event that tasks of this process can set and await."""
        return Event(self)

    def signal(self) -> Signal:
        """Return a repeatable notification that tasks of this process can trigger and await."""
        return Signal(self)

    def first(self, need: int, completions: Iterable[Completion[Any]]) -> First:
        """Wait for the first ``need`` of ``completions``. The result lists their values in order of completion."""
        return First(self, need, completions)

    async def race(self, *contestants: Coroutine[Any, None, Any]) -> Any:
        """Run coroutines concurrently, return the result of the first to finish, and fence (stop) the others.

        The coroutines start in order. If one finishes without waiting, those after it never start.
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
            for late in contestants[len(tasks) :]:  # avoid Python's "coroutine was never awaited" warning
                late.close()

    # Decision

    def decide(self, value: Value, slot: int = 0, depth: int | None = None) -> None:
        """Decide ``value``. A process decides once or, in a replicated log, once per slot.

        Args:
            slot: the log slot, counted from 1 and increasing; installing a snapshot may skip slots. Leave it at 0 in a
                protocol that decides once.
            depth: how many delays the decision took; None uses the causal depth of the current task.
        Raises:
            ProtocolError: the process has already decided (in a log: in this slot or a later one).
        """
        if self.decided and slot <= self.slot:
            raise ProtocolError(
                f"p{self.id} decided {self.decision!r} and then {value!r}"
                + (f" in slot {slot}, after slot {self.slot}" if slot else "; a process decides once")
            )
        if self.boundary is not None:
            value = self.boundary.recorded(self.id, "decision", value)
            if slot and (slot := self._integer(slot, "a slot")) < 0:
                raise ProtocolError(f"p{self.id} decides in slot {slot}; count slots from 1 ({caller_location()})")
        self.decided = True
        self.slot = slot
        self.decision = value
        self.decision_depth = self.current.depth if depth is None else depth
        self._on_decide()

    # Methods that an engine calls

    def start(self, coroutine: Coroutine[Any, None, Any]) -> Task[Any]:
        """Start the protocol's main task at depth 0."""
        task = self.current = Task(self, coroutine, 0)
        task.step()
        return task

    def restart(self, writes: int | None) -> None:
        """Discard the volatile state after a crash.

        Operations that were already issued may still take effect; queued ones are dropped.

        Args:
            writes: how many of the process's first writes to stable storage survive. None keeps all.
        """
        self.restarts += 1
        self.stable = self.stable.first(writes)
        self.decided_before_restart |= self.decided and not self.slot
        self.decided, self.decision, self.slot = False, None, 0
        self._inbox, self._receivers, self._elections, self._depositions = {}, [], [], []
        self._queued = _table_by_memory(len(self.memories))
        self.ready.clear()

    def _check_register(self, region: str, register: int) -> None:
        try:
            exists = 0 <= register < self.regions[region].registers
        except KeyError:
            raise NoSuchRegister(
                f"there is no region {region!r}; the protocol declares {', '.join(self.regions) or 'none'} "
                f"({caller_location()})"
            ) from None
        if not exists:
            last = self.regions[region].registers - 1
            raise NoSuchRegister(
                f"region {region!r} has registers 0 to {last}, there is no register {register} ({caller_location()})"
            )

    def _check_range(self, region: str, first: int, count: int) -> None:
        self._check_register(region, first)
        if count < 1:
            raise ProtocolError(
                f"a range of {count} registers of region {region!r} is empty; use at least one register"
            )
        self._check_register(region, first + count - 1)

    def _recorded_note(self, value: Any) -> Any:
        assert self.boundary is not None
        return self.boundary.recorded(self.id, "note", value)

    def _integer(self, number: Any, what: str) -> int:
        if hasattr(type(number), "__index__"):
            return index(number)
        raise ProtocolError(f"p{self.id} passes {number!r} as {what}; pass an integer ({caller_location()})")

    def _party(self, number: Any, kind: str, count: int) -> int:
        """Return the id of a process or a memory as an `int`, or raise ProtocolError if the run has no such party."""
        if not 0 <= (number := self._integer(number, f"a {kind}")) < count:
            known = f"{kind[0]}0 to {kind[0]}{count - 1}" if count else "none"
            raise ProtocolError(f"p{self.id} addresses {kind} {number}, but the run has {known} ({caller_location()})")
        return number  # type: ignore[no-any-return]

    def _post(self, operation: Operation) -> Operation:
        """Issue an operation now, or queue it if another operation is outstanding on the same memory."""
        memory = operation.memory
        if self.boundary is not None:
            if type(memory) is not int or not 0 <= memory < len(self.memories):
                memory = operation.memory = self._party(memory, "memory", len(self.memories))
            if type(operation.register) is not int:
                operation.register = self._integer(operation.register, "a register")
            if operation.kind not in READ_KINDS:
                operation.argument = self.boundary.argument(self.id, self.regions[operation.region], operation)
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
        """Return how many delays an operation takes: 0 if it is a local step, otherwise 2."""
        local = self.steps_locally and operation.memory == self.id and operation.kind in LOCAL_STEP_KINDS
        return 0 if local else OPERATION_DELAYS

    def _respond(self, operation: Operation, response: Any) -> None:
        """Complete an outstanding operation with its response, and issue the next one queued for that memory."""
        memory = operation.memory
        self._outstanding[memory] = None
        depth = operation.depth + (self.delays_of(operation) if self.steps_locally else OPERATION_DELAYS)
        queue = self._queued[memory]
        while queue:
            following = queue.popleft()
            if not following.task.fenced:  # drop operations that were queued by a task that is now fenced
                if depth > following.depth:
                    following.depth = depth
                self._outstanding[memory] = following
                self._posted += 1
                following.number = self._posted
                self._issue(following)
                break
        operation.complete(response, depth)

    def _deliver(self, sender: int, message: Record, depth: int) -> None:
        """Hand an incoming message to the first waiting `receive` that matches it, or store it in the inbox.

        The message ends the receives that it passes if nobody awaits them.
        """
        receivers = self._receivers
        if isinstance(receivers, list):
            position = 0
            while position < len(receivers):
                receive = receivers[position]
                if receive.waiter is None:
                    del receivers[position]
                elif isinstance(message, receive.types) and (receive.sender is None or receive.sender == sender):
                    del receivers[position]
                    receive.complete((sender, message), depth)
                    return
                elif (position := position + 1) > MAX_SCANNED_RECEIVES:
                    receivers = self._receivers = IndexedReceives(receivers)
                    break
        if isinstance(receivers, IndexedReceives) and (oldest := receivers.take(sender, message)) is not None:
            oldest.complete((sender, message), depth)
            return
        if (arrivals := self._inbox.get(type(message))) is None:
            arrivals = self._inbox[type(message)] = deque()
        self._arrivals += 1
        arrivals.append((self._arrivals, sender, message, depth))

    def _on_abandoned(self, receive: Receive) -> None:
        if isinstance(self._receivers, IndexedReceives):
            self._receivers.suspect(receive)

    def _omega_changed(self) -> None:
        """Wake the tasks that wait in `elected` or `deposed`, after Omega's output at this process has changed."""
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
        # Report a memory quorum, unless this is a race between a memory and some other kind of wait.
        if memories and (need > 1 or len(memories) == len(missing)):
            dead = sum(not self.memory_answers(memory) for memory in memories)
            return Shortfall(f"needs {need} of {len(members)} memories, {len(members) - dead} alive")
        waits = dict.fromkeys(member.waiting_for() for member in missing)
        # Prefer an unmet quorum, because it is the most useful explanation.
        if lacking := [wait for wait in waits if isinstance(wait, Shortfall)]:
            return Shortfall(" or ".join(lacking), lacking[0].brief, any(wait.is_limit for wait in lacking))
        return " or ".join(waits) or "nothing"
