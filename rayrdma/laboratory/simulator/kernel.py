"""The simulator's kernel: an event loop in virtual time in which a `Schedule` chooses every delay.

Pending events are ordered as (key, sequence, handler, argument), with key = 4 x tick + rank. Among events at
the same time, faults and outputs of Omega (the leader oracle) come first, then effects at memories, then message
deliveries and responses. Remaining ties are broken by creation order.

A memory operation issued at time t takes effect at t + d1, and its response arrives at t + d1 + d2. A message arrives
after one delay d. When a process crashes, the effects of its operations stay pending, because an operation that was
already issued may still take effect. A crashed memory never responds.

A run is *blocked* if no event is left and a live process has not finished. That verdict is a proof for this schedule,
not a timeout.

A *watch* lets a process sleep until a memory changes. The *depth* of an operation or a message is the number of delays
on the causal path that led to it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Sequence
from heapq import heappop
from typing import Any

from rayrdma.laboratory.checks.ending import may_linger
from rayrdma.laboratory.costs import Counts, count_connections
from rayrdma.laboratory.faults.plan import Byzantine, Crash, Down, Fault, Restart
from rayrdma.laboratory.inputs.event_limit import EVENT_LIMIT
from rayrdma.laboratory.link_model import LinkModel
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.samples import SampleBook
from rayrdma.model.boundary import Boundary, ByzantineBoundary, Copies
from rayrdma.model.errors import ProtocolError
from rayrdma.model.finishing import Timers, describe_unfinished, has_finished, is_only_settled
from rayrdma.model.graph import Graph
from rayrdma.model.memory import Memory
from rayrdma.model.operations import (
    OPERATION_DELAYS,
    OPERATION_NAMES,
    READ_KINDS,
    READ_RANGE,
    READ_REGION,
    WRITE_RANGE,
    Operation,
)
from rayrdma.model.outcomes import NAK
from rayrdma.model.protocol import Protocol, create_protocol
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.shared_state import shared_state_of
from rayrdma.model.tasks import Task
from rayrdma.model.trace import Decided, Delivered, Issued, Lost, Responded, Restarted, TookEffect
from rayrdma.model.waits import Change, Sleep, Watch

from .faults import FaultInjector, create_byzantine_behaviours
from .legs import LinkedLegs, ScheduledLegs
from .omega import SimulatedOmega
from .process import ByzantineProcess, Engine, SimulatedProcess
from .schedule import Constant, Schedule
from .watches import Watches, Watching
from .world import DELIVERY, EFFECT, END, FAULT, RESOLUTION, World

MIN_EVENTS_AFTER_FINISH = 100
"""Processes that answer each other for ever get this many events after all have finished, and as many as before."""
BATCH_EVENTS = 16
"""The number of events after which a run asks its caller whether to continue."""
MAX_CLOSELY_WATCHED_PROCESSES = 64
"""A larger system tests for the end of its round only once in about n events, because that visits all processes."""


class TimeIsUp(Exception):
    """Ends a batch of events at the end of a round's duration, so that no event needs to test for that."""


class Kernel(Engine):
    """One simulated run of one instance of a protocol.

    Args:
        inputs: the value that each process proposes. The length is the number of processes.
        schedule: the adversary, which chooses the delays and Omega's output.
        faults: the faults to inject. Those that ``world`` records as past are not injected again.
        seed: the seed of the processes' own random number generators.
        instance: the number of this protocol instance. Signatures cover it.
        regions: the layout of each memory, if it should differ from the protocol's own.
        graph: the shared-memory graph that limits which process can access which memory. None allows all accesses.
        world: the state that earlier instances left, such as the time and past crashes. None starts afresh.
        trace: whether to record a trace of the events.
        metered: wraps each loop that creates or starts the processes or memories, to watch what it costs.
        links: what the legs cost. None leaves that to the schedule alone.
        duration: the time after which the run stops, or None.
        resolution: the ticks of a delay. If None, `default_resolution`.

    Attributes:
        holds_starts: whether a pause also holds back the first step and a restart. In replay files up to 0.5.0, the
            first step precedes the pause, and the restart is skipped.
        drains_starts: whether the tasks that a first step makes ready run at once, as after any event. In replay files
            up to 0.5.0, they wait for the process's next event.
        asks_after_each_event: whether `run` asks its caller more often than after each batch.
        is_time_up: whether the run has reached the end of its duration.
    """

    __slots__ = (
        "_copies", "_dead_memories", "_faults", "_legs", "_on_effect", "_on_response", "_on_timer", "_start_base",
        "_timers", "_watches", "asks_after_each_event", "events", "memories", "processes", "shared_state", "start_time",
        "transmit",
    )  # fmt: skip

    holds_starts = True
    drains_starts = True
    default_resolution = RESOLUTION

    def __init__(
        self,
        protocol: type[Protocol],
        inputs: Sequence[Value],
        memories: int,
        schedule: Schedule,
        faults: Sequence[Fault] = (),
        *,
        seed: str = "0",
        instance: int = 0,
        regions: Sequence[Region] | None = None,
        graph: Graph | None = None,
        world: World | None = None,
        trace: bool = False,
        metered: Callable[[range], Iterable[int]] = iter,
        links: Links | None = None,
        duration: float | None = None,
        resolution: int | None = None,
    ) -> None:
        super().__init__(world if world is not None else World(), trace, resolution or self.default_resolution)
        n = len(inputs)
        self._dead_memories = self.world.dead_memories
        self.start_time, self._start_base = self.now, self.base
        self.links, self.duration, self.is_time_up = links, duration, False
        self.samples = SampleBook()
        self._empty_sleeps: dict[int, tuple[int, int]] = {}  # by process, the end and the `span` of the latest one
        self.events = 0
        self.asks_after_each_event = False
        self.decisions: list[Decided] = []
        self.spent_at_decision: list[Counts] | None = None  # `spent()` at the first decision
        self._metered = metered
        self.protocol = protocol
        self.inputs = inputs
        self.instance = instance
        self.signers = {}
        self._watches: Watches | None = None  # None until a process first waits for a change
        self._copies = Copies()  # the trace and the memories keep the originals, which no process ever holds
        self.fixed_delay = self.span(1) if type(schedule) is Constant and links is None else 0  # saves calls
        self.last_message, self.last_message_bytes = None, 0
        # Bind these methods once, for speed: nearly all events use one of them.
        self._on_effect, self._on_response, self.on_delivery = self._effect, self._response, self._delivery
        self._on_timer = self._timer
        model = None if links is None else LinkModel(links, seed)
        self._legs = ScheduledLegs(self, schedule) if model is None else LinkedLegs(self, schedule, model)
        self.transmit = self._legs.send
        self._in_flight = {self._on_effect, self._part, self._on_response, self.on_delivery, self._changed}
        self._in_flight.add(self._legs.on_arrival)
        self.layout = list(regions if regions is not None else protocol.regions(n))
        named = {region.name: region for region in self.layout}
        self.graph = graph
        self.memories = [
            Memory(self.layout if graph is None else graph.regions(memory, self.layout))
            for memory in metered(range(memories))
        ]
        byzantine_ids = {fault.process for fault in faults if isinstance(fault, Byzantine)}
        self.processes = [
            (ByzantineProcess if id in byzantine_ids else SimulatedProcess)(self, id, n, named, memories, seed, graph)
            for id in metered(range(n))
        ]
        self._byzantine_ids = byzantine_ids
        self.boundary = boundary = Boundary(protocol.messages, self._copies)
        for process in self.processes:
            process.boundary = ByzantineBoundary(protocol.messages, self._copies) if process.byzantine else boundary
            process.steps_locally = protocol.steps_locally and graph is not None
            if duration is not None:
                process.duration = duration
        self._started: dict[int, Task[Any]] = {}
        self._last_awaited = self._last_lingering = 0
        self._timers: defaultdict[int, Timers] | None = defaultdict(Timers) if may_linger(protocol) else None
        self.shared_state = shared_state_of(protocol)  # recorded before the protocol's constructor runs
        self._protocols = [create_protocol(protocol, self.processes[id]) for id in metered(range(n))]
        self._behaviours = create_byzantine_behaviours(self.world, protocol, self.processes, faults, seed)
        self._omega = SimulatedOmega(self, schedule, self.processes)
        if model is not None:
            model.plan(faults)
            self._omega.trip = max(1, model.largest_latency)
        self._faults = FaultInjector(self, self._omega, self.processes, faults, self._restart)
        # The values that each process that will restart has decided, by slot.
        self._decided_by: dict[int, defaultdict[int, list[Value]]] = {}
        for fault in faults:
            # A duration may end an instance at the very time of a restart, which must not strike the next one too.
            if isinstance(fault, Restart) and fault.at >= self.now and not (duration and fault in self.world.struck):
                self._decided_by[fault.process] = defaultdict(list)
                self.at(fault.at, FAULT, self._restart, fault)
            elif isinstance(fault, Down):
                self._decided_by[fault.process] = defaultdict(list)
        if duration is not None:
            self.at(self.now + duration, END, self._end_duration, None)

    def run(
        self,
        event_limit: int = EVENT_LIMIT,
        until_finished: bool = False,
        may_continue: Callable[[], bool] = lambda: True,
    ) -> None:
        """Start every live process, and handle events until none is left or ``event_limit`` is reached.

        Args:
            until_finished: whether to stop once every live, correct process has finished, and the round no longer
                lingers. For a limited number of events, what is then in flight still arrives.
            may_continue: called after every `BATCH_EVENTS` events. If it returns False, the run stops.
        Raises:
            ProtocolError: the protocol broke a rule of the model.
        """
        self._begin()
        n = len(self.processes)
        test_every = 1 if n <= MAX_CLOSELY_WATCHED_PROCESSES else n - n % BATCH_EVENTS
        batch = min(test_every, BATCH_EVENTS) if until_finished else BATCH_EVENTS
        stop_at, is_lingering = event_limit, False
        following, keys, heap = self._next, self._keys, self._heap
        while (following or keys or heap) and (events := self.events) < event_limit and not self.is_time_up:
            if until_finished and events % test_every == 0:
                # Both tests visit all processes only when they end their phase of the round.
                were_finished = is_lingering or self.all_finished()
                is_lingering = were_finished and self.lingers()
                if is_lingering or not (were_finished and self.all_finished()):  # a process may have restarted
                    stop_at = event_limit
                else:
                    stop_at = min(stop_at, 2 * events + MIN_EVENTS_AFTER_FINISH)
                    if events >= stop_at or not self._has_events_in_flight():
                        break
            if (events % BATCH_EVENTS == 0 or self.asks_after_each_event) and not may_continue():
                break
            count = 1 if self.asks_after_each_event else batch - events % batch
            self.events += self._handle_events(count if events + count < event_limit else event_limit - events)
        self.world.time = self.now

    def _handle_events(self, count: int) -> int:
        """Handle the next ``count`` events, or as many as there are, and return their number."""
        keys, queues, following, shared_state = self._keys, self._queues, self._next, self.shared_state
        for handled in range(count):
            if shared_state.is_sampling:
                shared_state.sample()
            if following and (not keys or (first := following[0][0]) < keys[0]):
                key, _, handler, argument = following.popleft()
            elif not keys:
                return handled
            elif following and first == keys[0] and following[0] < self._first_in_calendar():
                key, _, handler, argument = following.popleft()  # it has the same key, but is older
            elif type(queue := queues[keys[0]]) is tuple:  # a lone event
                key, _, handler, argument = queue
                del queues[heappop(keys)]
            else:
                key, _, handler, argument = queue.popleft()  # type: ignore[union-attr]
                if not queue:
                    del queues[heappop(keys)]
            self.base = key & -4
            try:
                handler(argument)
            except TimeIsUp:
                return handled + 1
        return count

    def _end_duration(self, _: None) -> None:
        self.is_time_up = True
        raise TimeIsUp

    def _has_events_in_flight(self) -> bool:
        return any(entry[2] in self._in_flight for entry in self._calendar_entries())

    def _begin(self) -> None:
        """Schedule Omega's outputs, and start every live process."""
        self._omega.begin()
        if self.holds_starts:
            self._faults.begin_due_pauses()
        for id in self._metered(range(len(self.processes))):
            process = self.processes[id]
            if process.held is not None:
                process.held_starts += ((self._start, process),)
            elif not process.crashed:
                self._start(process)

    def _start(self, process: SimulatedProcess) -> None:
        id, value = process.id, self.inputs[process.id]
        main = self._behaviours[id].run(value) if process.byzantine else self._protocols[id].propose(value)
        self._take_first_step(process, main)
        if self.shared_state.is_sampling:  # all first steps are one event
            self.shared_state.sample()

    def _take_first_step(self, process: SimulatedProcess, main: Coroutine[Any, None, Any]) -> None:
        """Start the process's main task, and run the tasks that it makes ready, which no event may ever wake."""
        process.has_started = True
        self._started[process.id] = process.start(main)
        if self.drains_starts:
            process.run_ready()

    def close(self) -> None:
        """Stop the coroutines of processes that are still waiting.

        If the garbage collector finalized them instead, a Ctrl-C that arrived meanwhile would be swallowed.

        Raises:
            ProtocolError: a coroutine failed to stop cleanly. All others are stopped first.
        """
        first_error: ProtocolError | None = None
        for task in self._started.values():
            try:
                task.fence()
            except ProtocolError as error:
                first_error = first_error or error
        if first_error is not None:
            raise first_error

    def discard(self) -> None:
        """Drop the processes and memories of a closed kernel, which is then unusable.

        Without their cycles, reference counting frees them ten times as fast as the garbage collector would.
        """
        for process in self.processes:
            process.discard()
        self.processes, self.memories, self._protocols, self._started, self._queues = [], [], [], {}, {}
        self._next.clear()
        self.trace = self._timers = self._watches = None
        del self._omega, self._faults, self._legs, self.transmit

    @property
    def quiescent(self) -> bool:
        """Whether no event is pending, so that nothing more can happen."""
        return not (self._keys or self._next or self._heap)

    def undecided(self) -> list[SimulatedProcess]:
        """Return the live, correct processes that have not finished."""
        return [process for process in self.processes if self._is_awaited(process)]

    def all_finished(self) -> bool:
        """Return whether `undecided` is empty. Asking after every event takes constant time on average."""
        processes = self.processes
        for _ in processes:
            if self._is_awaited(processes[self._last_awaited]):
                return False
            self._last_awaited = (self._last_awaited + 1) % len(processes)
        return True

    def lingers(self) -> bool:
        """Return whether a process is only settled or awaits a new timer. While one does, this takes constant time."""
        for _ in self.processes if self._timers is not None else ():
            if self._is_only_settled(self._last_lingering) or self._awaits_new_timer(self._last_lingering):
                return True
            self._last_lingering = (self._last_lingering + 1) % len(self.processes)
        return False

    def has_only_settled(self) -> bool:
        """Return whether a live, correct process is only settled, in a round that can linger."""
        return self._timers is not None and any(map(self._is_only_settled, self._started))

    def awaits_new_timer(self) -> bool:
        """Return whether a live, correct process awaits a new timer, in a round that can linger."""
        return any(map(self._awaits_new_timer, self._timers or ()))

    def _is_only_settled(self, id: int) -> bool:
        process, main = self.processes[id], self._started.get(id)
        is_running = main is not None and not (main.done or process.crashed or process.byzantine)
        return is_running and is_only_settled(self._protocols[id], has_returned=False)

    def _awaits_new_timer(self, id: int) -> bool:
        timers = self._timers.get(id) if self._timers else None
        return timers is not None and not self.processes[id].crashed and timers.awaits_new()

    def _is_awaited(self, process: SimulatedProcess) -> bool:
        return not (process.crashed or process.byzantine or self.has_finished(process.id))

    def has_finished(self, process: int) -> bool:
        """Return whether a process has finished. One that has crashed may have finished before."""
        main = self._started.get(process)
        return has_finished(self._protocols[process], main is not None and main.done)

    def waits(self) -> dict[int, str]:
        """Return what keeps each process in `undecided` from finishing."""
        return {process.id: describe_unfinished(self._started[process.id]) for process in self.undecided()}

    def rounds_taken(self) -> int:
        """Return the highest round of a randomised protocol that any deciding process reached, or 0."""
        return max((self._protocols[decided.process].rounds_taken for decided in self.decisions), default=0)

    def signatures(self) -> dict[int, tuple[int, int]]:
        """Return (signatures made, signatures verified) for each process that used signatures."""
        return {id: (kept.made, kept.verified) for id, kept in sorted(self.signers.items())}

    def spent(self) -> list[Counts]:
        """Return what each process that is not Byzantine has spent so far."""
        signed = self.signatures()
        return [
            Counts(
                process.sent,
                process.sent_bytes,
                process.issued,
                signed[process.id][0] if process.id in signed else 0,
                count_connections(process.id, process.accessed, self.graph),
            )
            for process in self.processes
            if not process.byzantine
        ]

    # Requests from processes

    def elapsed(self, process: int | None = None) -> float:
        if process is not None and process in self._faults.skews:
            return self._faults.skewed_time(process, self.start_time)
        span, unit = self.base - self._start_base, 4 * self.resolution
        return span / unit if span % unit else span // unit

    def processes_alive(self) -> int:
        dead = self.world.dead_processes
        return len(self.processes) - len(dead) - len(self._byzantine_ids - dead)

    def issue(self, process: SimulatedProcess, operation: Operation) -> None:
        if process.crashed:
            return
        # A real process would poll the memory continuously instead of sleeping until it changes. A read that it issues
        # on waking therefore counts as already in flight, and gets a head start of one delay.
        local = process.steps_locally and operation.memory == process.id and not process.delays_of(operation)
        head_start = process.woken_at == self.base and operation.kind in READ_KINDS and not local
        if self.trace is not None:
            self.trace.append(
                Issued(
                    self.now - 1 if head_start and self.links is None else self.now,
                    process.id,
                    operation.memory,
                    operation.number,
                    operation.kind,
                    operation.region,
                    operation.register,
                    operation.argument,
                )
            )
        process.issued += 1
        process.accessed.add(operation.memory)
        if local:
            self._step_locally(process, operation)
        else:
            self.sequence += 1
            if self.fixed_delay:
                due = self.base if head_start else self.base + self.fixed_delay
            else:
                due = self._legs.request(operation, head_start)
            self.push((due + EFFECT, self.sequence, self._on_effect, operation))
        if process.crash_triggers:
            self._faults.count(process, OPERATION_NAMES[operation.kind], "operation")

    def _step_locally(self, process: SimulatedProcess, operation: Operation) -> None:
        """Apply an operation on the process's own memory at once, with no delay and no event in between."""
        if operation.memory in self._dead_memories:
            return
        response = self._apply(operation, operation.register, operation.argument)
        if self._faults.at_memories and not self._faults.response_arrives(operation):
            return
        if self.trace is not None:
            memory, number = operation.memory, operation.number
            self.trace.append(Responded(self.now, process.id, memory, number, response, operation.depth))
        process._respond(operation, self._copy_response(operation, response) if self._copies else response)

    def _copy_response(self, operation: Operation, response: Any) -> Any:
        if response is not NAK and (operation.kind is READ_RANGE or operation.kind is READ_REGION):
            return tuple(map(self._copies.of, response))
        return self._copies.of(response)

    def count_send(self, process: SimulatedProcess) -> None:
        self._faults.count(process, "send")

    def start_timer(self, process: SimulatedProcess, sleep: Sleep, duration: float) -> None:
        if self._timers is not None and not process.byzantine:
            self._timers[process.id].add(sleep, process.id in self._started and self.has_finished(process.id))
        if process.id in self._faults.skews:
            duration = self._faults.skewed_duration(process.id, duration)
        due = self.base + (self.span(duration) if duration > 0 else 0)
        if due == self.base:
            due += self._span_of_empty_sleep(process.id)
        self.sequence += 1
        self.push((due + DELIVERY, self.sequence, self._on_timer, (process, sleep, process.current.depth)))

    def _span_of_empty_sleep(self, process: int) -> int:
        """Return one tick, or twice the last such span if that has just ended, so that a polling loop takes time."""
        ended, span = self._empty_sleeps.get(process, (-1, 0))
        if ended <= self.base:  # a task that sleeps beside another one wakes with it
            span = min(2 * span, self.span(1)) if ended == self.base else 4
            self._empty_sleeps[process] = (ended := self.base + span), span
        return ended - self.base

    def decided(self, process: SimulatedProcess) -> None:
        decided = Decided(self.now, process.id, process.decision, process.decision_depth, process.slot)
        if process.id in self._decided_by:
            earlier = self._decided_by[process.id][decided.slot]
            if decided.value in earlier:
                return  # the process made the same decision before it restarted
            earlier.append(decided.value)
        if not self.decisions:
            self.spent_at_decision = self.spent()
        self.decisions.append(decided)
        if self.trace is not None:
            self.trace.append(decided)

    def release(self, memory: int) -> None:
        self.at(self.now, FAULT, self._faults.crash, Crash(memory=memory, at=self.now))

    def await_change(self, process: SimulatedProcess, watch: Watch, change: Change) -> None:
        if self._watches is None:
            self._watches = Watches(len(self.memories))
        change.since = self.base
        self._watches.add(process, watch, change)

    # Event handlers

    def _restart(self, fault: Restart) -> None:
        """Restart a process with only its stable storage. A paused process restarts when it resumes."""
        process = self.processes[fault.process]
        if process.crashed or process.byzantine:
            return
        if process.held is not None:
            if self.holds_starts:
                process.held_starts += ((self._restart, fault),)
            return
        self.world.struck.add(fault)
        self._started[process.id].fence()
        process.restart(fault.writes)
        if self.trace is not None:
            self.trace.append(Restarted(self.now, process.id, len(process.stable.written)))
        protocol = self._protocols[process.id] = create_protocol(self.protocol, process)
        self._take_first_step(process, protocol.propose(self.inputs[process.id]))

    def _effect(self, operation: Operation) -> None:
        memory = operation.memory
        if memory in self._dead_memories:
            return
        if operation.kind is READ_RANGE or operation.kind is WRITE_RANGE:
            self._part((operation, operation.register, ()))
        else:
            self._respond(operation, self._apply(operation, operation.register, operation.argument))

    def _part(self, so_far: tuple[Operation, int, tuple[Any, ...]]) -> None:
        """Apply the next part of a range read or write.

        A range operation is not atomic: it takes effect in up to two parts, and other operations may take effect in
        between. The schedule chooses the gap.

        Args:
            so_far: the operation, the register at which this part starts, and the values that were read so far.
        """
        operation, register, values = so_far
        if operation.memory in self._dead_memories:
            return
        reads = operation.kind is READ_RANGE
        count: int = operation.argument if reads else len(operation.argument)
        start = register - operation.register
        end = 1 + operation.number % count if start == 0 else count
        response = self._apply(operation, register, end - start if reads else operation.argument[start:end])
        if response is not NAK and reads:
            response = values + response
        if response is NAK or end == count:
            self._respond(operation, response)
        else:
            rest = operation, operation.register + end, response if reads else ()
            self.sequence += 1
            self.push((self._legs.request(operation, has_head_start=True) + EFFECT, self.sequence, self._part, rest))

    def _apply(self, operation: Operation, register: int, argument: Any) -> Any:
        """Apply an operation, or one part of it, wake the processes that watch the memory, and return the response."""
        process, memory = operation.process.id, operation.memory
        response = self.memories[memory].apply(process, operation.kind, operation.region, register, argument)
        if self.trace is not None:
            self.trace.append(
                TookEffect(
                    self.now,
                    process,
                    memory,
                    operation.number,
                    operation.kind,
                    operation.region,
                    register,
                    argument,
                    response,
                )
            )
        if self._watches is not None and operation.kind not in READ_KINDS and response is not NAK:
            for watching in self._watches.record_change(memory):
                # A read of the process's own memory takes no delay and gets no head start, so it cannot account for the
                # delay of this write. Add that delay to the depth here.
                own = watching[0].steps_locally and watching[0].id == memory
                self.at(self.now, DELIVERY, self._changed, (watching, operation.depth + own))
        return response

    def _respond(self, operation: Operation, response: Any) -> None:
        if self._faults.at_memories and not self._faults.response_arrives(operation):
            return
        self.sequence += 1
        if self.fixed_delay:
            push, due = self.push_next, self.base + self.fixed_delay
        else:
            push, due = self.push, self._legs.response(operation, response)
        push((due + DELIVERY, self.sequence, self._on_response, (operation, response)))

    def _response(self, answered: tuple[Operation, Any]) -> None:
        operation, response = answered
        process: Any = operation.process
        if process.crashed:
            return
        if process.held is not None:
            process.held.append((self._response, answered))
            return
        # Record the response first: handling it issues the next operation on that memory, which may trigger a crash of
        # this process.
        if self.trace is not None:
            depth = operation.depth + OPERATION_DELAYS  # a local step has no such event
            self.trace.append(Responded(self.now, process.id, operation.memory, operation.number, response, depth))
        process._respond(operation, self._copy_response(operation, response) if self._copies else response)
        ready = process.ready
        while ready:
            ready.pop(0).step()

    def _delivery(self, sent: tuple[int, int, Record, int]) -> None:
        sender, to, message, depth = sent
        process = self.processes[to]
        if process.crashed:
            return
        if process.held is not None:
            if not process.is_down:
                process.held.append((self._delivery, sent))
            elif self.trace is not None:
                self.trace.append(Lost(self.now, sender, to, message))
            return
        if self.trace is not None:
            self.trace.append(Delivered(self.now, to, sender, message))
        process._deliver(sender, self._copies.of(message) if self._copies else message, depth)
        ready = process.ready
        while ready:
            ready.pop(0).step()

    def _timer(self, timer: tuple[SimulatedProcess, Sleep, int]) -> None:
        process, sleep, depth = timer
        if process.crashed:
            return
        if process.held is not None:
            process.held.append((self._timer, timer))
            return
        sleep.complete(None, depth)
        process.run_ready()

    def _changed(self, woken: tuple[Watching, int]) -> None:
        (process, watch, change), depth = woken
        if process.crashed:
            return
        if process.held is not None:
            process.held.append((self._changed, woken))
            return
        # Something else already woke the process, and its reads may have preceded the change. Leave `watch.seen` as it
        # is, so that the next wait reports the change.
        if change.abandoned:
            return
        assert self._watches is not None
        watch.seen = self._watches.changes
        # A read cannot have been in flight for a whole delay if the process has polled within a fraction of one.
        if self.links is not None or not 0 < self.base - change.since < self.span(1):
            process.woken_at = self.base
        # Pass on the write's depth unchanged. The reads that follow add two delays, which is exact: one for the write
        # to take effect, and one for their response.
        change.complete(None, depth)
        process.run_ready()
        process.woken_at = -1
