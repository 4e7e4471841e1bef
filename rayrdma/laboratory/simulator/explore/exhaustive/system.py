"""The state graph of a small system: its processes, its memories, and everything in flight between them.

States and transitions are tuples of integers. Anything in flight may take arbitrarily long, so any of it may happen
next. Omega may name any process as leader, and any process or memory may crash, as often as the `Bounds` allow.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.errors import UsageError
from rayrdma.model.operations import LOCAL_STEP_KINDS

from .automata import Input, MemoryAutomaton, ProcessAutomaton, ProcessStep, Vocabulary

NOTHING = 0
"""The entry of `SystemState.under_way` that means that nothing is in flight. Request number n is stored there as 2n +
1, and response number n as 2n + 2.
"""
NO_PROCESS = -1
PROCESS_STEP_KINDS = ("effect", "response", "delivery", "elected", "changed", "timer")
"""The kinds of events that count as a step of a process, for counting preemptions. Crashes do not."""
CRASHED = -1
"""The state number of a crashed memory. A crashed or finished process has the state number -2 - k, where k is the
number of its outcome.
"""


@dataclass(frozen=True)
class Bounds:
    """Limits of an exhaustive search.

    Attributes:
        elections: how many times Omega may name each process as leader. Process 0 uses one at the start.
        crashes: the maximum number of crashes, of processes and memories together.
        lies: the number of events that each Byzantine process receives. After that it does nothing.
        preemptions: how many times the search may switch away from a process that could continue. None is unlimited.
    """

    elections: int = 1
    crashes: int = 1
    lies: int = 4
    preemptions: int | None = None

    def __post_init__(self) -> None:
        for name, minimum, option in (
            ("elections", 1, " (--elections 1)"),
            ("crashes", 0, ""),
            ("lies", 0, ""),
            ("preemptions", 0, " (--preemptions 0)"),
        ):
            bound = getattr(self, name)
            if bound is not None and bound < minimum:
                raise UsageError(f"cannot search with {bound} {name}; give {minimum} or more{option}")


class Transition(NamedTuple):
    """An event that may happen next.

    Attributes:
        kind: one of `PROCESS_STEP_KINDS`, "crash" or "memory-crash".
        process: the process that the event belongs to.
        where: the memory, the message's sender, or the timer's position, depending on ``kind``.
        number: the number of an effect's request or of a delivery's message in the `Vocabulary`.
    """

    kind: str
    process: int
    where: int = 0
    number: int = 0


class SystemState(NamedTuple):
    """A state of the whole system. See `NOTHING` and `CRASHED` for the encodings.

    Attributes:
        processes, memories: the state number of each one's automaton.
        under_way: the request or response in flight for each pair, at index process x memory count + memory.
        messages: the messages in flight, as sorted (receiver, sender, message number) tuples.
        changed: for each process, 1 if a memory has changed since the process was last notified of a change.
        elections: the number of elections that each process has left.
        crashes: the number of crashes left, for processes and memories together.
        lies: the number of events that each Byzantine process may still receive.
        running: the process that took the last step.
        preemptions: the number of switches left away from a ``running`` process that could continue.
    """

    processes: tuple[int, ...]
    memories: tuple[int, ...]
    under_way: tuple[int, ...]
    messages: tuple[tuple[int, int, int], ...]
    changed: tuple[int, ...]
    elections: tuple[int, ...]
    crashes: int
    lies: tuple[int, ...]
    running: int
    preemptions: int


class StateGraph:
    """A scenario as a graph of states.

    Attributes:
        vocabulary: the tables that map numbers to requests, responses, messages and outcomes.

    Args:
        reduce: whether to prune interleavings that cannot affect decisions. Responses that nobody awaits arrive at
            once, finished processes receive nothing, a crash is treated as slowness, and if all possible next effects
            at one memory are in flight, only those are explored next.
    """

    def __init__(self, scenario: Scenario, bounds: Bounds, reduce: bool = True) -> None:
        self.n = scenario.n
        self.m = scenario.memories
        self._reduce = reduce
        self._bounds = bounds
        self.vocabulary = Vocabulary()
        layout = scenario.regions()
        self._graph = scenario.graph
        alike = MemoryAutomaton(layout, self.vocabulary)
        self._memories = [
            alike if self._graph is None else MemoryAutomaton(self._graph.regions(memory, layout), self.vocabulary)
            for memory in range(self.m)
        ]
        self._steps_locally = self._graph is not None and scenario.protocol.steps_locally
        self.automata = [ProcessAutomaton(scenario, process, self.vocabulary) for process in range(scenario.n)]
        self._byzantine = scenario.byzantine()

    def initial(self) -> SystemState:
        """Return the state in which all processes have started and none has received anything."""
        state = SystemState(
            processes=(0,) * self.n,
            memories=tuple(memory.initial for memory in self._memories),
            under_way=(NOTHING,) * self.n * self.m,
            messages=(),
            changed=(1,) * self.n,
            elections=(self._bounds.elections - 1, *(self._bounds.elections,) * (self.n - 1)),
            # No process can observe a crash, so a crash is equivalent to being slow. All states are visited anyway, so
            # the reduced search needs no crash events.
            crashes=0 if self._reduce else self._bounds.crashes,
            lies=tuple(self._bounds.lies if process in self._byzantine else 0 for process in range(self.n)),
            running=NO_PROCESS,
            preemptions=self._bounds.preemptions or 0,
        )
        for process, automaton in enumerate(self.automata):
            state = self._after(state, process, automaton.start())
        return self._settled(state)[0]

    # Enabled transitions

    def successors(self, state: SystemState) -> list[tuple[tuple[Transition, ...], SystemState]]:
        """Return each possible next step as (events, resulting state).

        The events are the chosen one, followed by those that are applied at once because their timing cannot matter.
        """
        if self._reduce and all(self._is_finished(state, process) for process in range(self.n)):
            return []
        contested = self._persistent_set(state) if self._reduce and self._bounds.preemptions is None else []
        events = contested or list(self._events(state))
        if self._bounds.preemptions is None:
            return [self._successor(state, event) for event in events]
        could_continue = any(event.process == state.running and event.kind in PROCESS_STEP_KINDS for event in events)
        found = []
        for event in events:
            left = state.preemptions - (
                could_continue and event.process != state.running and event.kind in PROCESS_STEP_KINDS
            )
            if left >= 0:
                running = event.process if event.kind in PROCESS_STEP_KINDS else state.running
                found.append(self._successor(state._replace(running=running, preemptions=left), event))
        return found

    def _successor(self, state: SystemState, event: Transition) -> tuple[tuple[Transition, ...], SystemState]:
        after, at_once = self._settled(self._apply(state, event))
        return (event, *at_once), after

    def _events(self, state: SystemState) -> Iterator[Transition]:
        for position, number in enumerate(state.under_way):
            if number:
                process, memory = divmod(position, self.m)
                if number & 1:
                    yield Transition("effect", process, memory, number >> 1)
                elif self._accepts_input(state, process):
                    yield Transition("response", process, memory)
        previous = None
        for message in state.messages:
            if message != previous and self._accepts_input(state, message[0]):
                yield Transition("delivery", *message)
            previous = message
        for process, number in enumerate(state.processes):
            if number < 0 or not self._accepts_input(state, process):
                continue
            local = self.automata[process].states[number]
            if local.elections and state.elections[process]:
                yield Transition("elected", process)
            if local.changes and state.changed[process]:
                yield Transition("changed", process)
            for position in range(local.sleeps):
                yield Transition("timer", process, position)
        if state.crashes:
            for process in range(self.n):
                if not self._is_finished(state, process) and process not in self._byzantine:
                    yield Transition("crash", process)
            for memory, number in enumerate(state.memories):
                if number >= 0 and 2 * (state.memories.count(CRASHED) + 1) < self.m:
                    yield Transition("memory-crash", 0, memory)

    def _persistent_set(self, state: SystemState) -> list[Transition]:
        """Return the pending effects of a memory at which no other effect can come first, or [] if none qualifies.

        An *effect* is the moment at which a memory applies a request. A process with an operation in flight at a memory
        issues nothing else there until it has the response, and a finished process issues nothing at all. If every
        process is in one of these two situations, one of the pending effects is the next at that memory, whatever
        happens elsewhere. So they form a persistent set (Godefroid, LNCS 1032, chapter 4), and the search need not try
        other events first.
        """
        for memory in range(self.m):
            if state.memories[memory] == CRASHED:
                continue
            here = range(memory, self.n * self.m, self.m)
            effects = [process for process, position in enumerate(here) if state.under_way[position] & 1]
            if effects and all(process in effects or self._is_finished(state, process) for process in range(self.n)):
                return [
                    Transition("effect", process, memory, state.under_way[here[process]] >> 1) for process in effects
                ]
        return []

    def _accepts_input(self, state: SystemState, process: int) -> bool:
        return process not in self._byzantine or state.lies[process] > 0

    # Applying a transition

    def _apply(self, state: SystemState, event: Transition) -> SystemState:
        kind, process, where, number = event
        match kind:
            case "effect":
                return self._take_effect(state, process, where)
            case "response":
                position = process * self.m + where
                response = (state.under_way[position] - 2) >> 1
                state = state._replace(under_way=_with(state.under_way, position, NOTHING))
                return self._step(state, process, ("response", where, response))
            case "delivery":
                messages = list(state.messages)
                messages.remove((process, where, number))
                state = state._replace(messages=tuple(messages))
                return self._step(state, process, ("delivery", where, number))
            case "timer":
                return self._step(state, process, ("timer", where, 0))
            case "changed":
                state = state._replace(changed=_with(state.changed, process, 0))
                return self._step(state, process, ("changed", 0, 0))
            case "elected":
                left = _with(state.elections, process, state.elections[process] - 1)
                return self._step(state._replace(elections=left), process, ("elected", 0, 0))
            case "crash":
                return self._forget(state, process)._replace(crashes=state.crashes - 1)
        return self._crash_memory(state, where)

    def _take_effect(self, state: SystemState, process: int, memory: int) -> SystemState:
        position = process * self.m + memory
        request = state.under_way[position] >> 1
        after, response, seen = self._memories[memory].step(state.memories[memory], process, request)
        answer = NOTHING if state.processes[process] < 0 else (response << 1) + 2
        return state._replace(
            memories=_with(state.memories, memory, after),
            under_way=_with(state.under_way, position, answer),
            changed=(1,) * self.n if seen else state.changed,
        )

    def _step(self, state: SystemState, process: int, what: Input) -> SystemState:
        if state.processes[process] < 0:
            return state
        if process in self._byzantine:
            state = state._replace(lies=_with(state.lies, process, state.lies[process] - 1))
        return self._after(state, process, self.automata[process].step(state.processes[process], what))

    def _after(self, state: SystemState, process: int, step: ProcessStep) -> SystemState:
        under_way, messages = state.under_way, state.messages
        for memory, request in step.requests:
            if state.memories[memory] != CRASHED:
                under_way = _with(under_way, process * self.m + memory, (request << 1) + 1)
        if step.messages:
            sent = ((to, process, message) for to, message in step.messages if state.processes[to] >= 0)
            messages = tuple(sorted((*messages, *sent)))
        state = state._replace(
            processes=_with(state.processes, process, step.state), under_way=under_way, messages=messages
        )
        return self._stepped_locally(state, process) if self._steps_locally else state

    def _stepped_locally(self, state: SystemState, process: int) -> SystemState:
        """Complete a local operation on the process's own memory at once, as the simulator does without an event."""
        under_way = state.under_way[process * self.m + process]
        if under_way & 1 and self.vocabulary.requests.things[under_way >> 1].kind in LOCAL_STEP_KINDS:
            state = self._take_effect(state, process, process)
            return self._apply(state, Transition("response", process, process))
        return state

    def _crash_memory(self, state: SystemState, memory: int) -> SystemState:
        under_way = list(state.under_way)
        for position in range(memory, len(under_way), self.m):
            if under_way[position] & 1:
                under_way[position] = NOTHING
        return state._replace(
            memories=_with(state.memories, memory, CRASHED), under_way=tuple(under_way), crashes=state.crashes - 1
        )

    def _settled(self, state: SystemState) -> tuple[SystemState, list[Transition]]:
        """Apply at once the events whose timing cannot matter. Return the new state and those events."""
        at_once: list[Transition] = []
        if not self._reduce:
            return state, at_once
        for process, number in enumerate(state.processes):
            while number >= 0:
                local = self.automata[process].states[number]
                if local.over:
                    state = self._forget(state, process)
                    break
                first = process * self.m
                memory = next((k for k in local.dead if (way := state.under_way[first + k]) and not way & 1), None)
                if memory is None or not self._accepts_input(state, process):
                    break
                at_once.append(Transition("response", process, memory))
                state = self._apply(state, at_once[-1])
                number = state.processes[process]
        return state, at_once

    def _forget(self, state: SystemState, process: int) -> SystemState:
        """Reduce a finished or crashed process to its outcome, and drop everything that is addressed to it."""
        first = process * self.m
        under_way = list(state.under_way)
        for position in range(first, first + self.m):
            if not under_way[position] & 1:  # keep requests: an issued operation may still take effect
                under_way[position] = NOTHING
        outcome = self.automata[process].states[state.processes[process]].outcome
        return state._replace(
            processes=_with(state.processes, process, CRASHED - 1 - outcome),
            under_way=tuple(under_way),
            messages=tuple(message for message in state.messages if message[0] != process),
            changed=_with(state.changed, process, 0),
            elections=_with(state.elections, process, 0),
        )

    # Outcomes

    def _is_finished(self, state: SystemState, process: int) -> bool:
        number = state.processes[process]
        return number < 0 or self.automata[process].states[number].over

    def outcome(self, state: SystemState) -> tuple[int, ...]:
        """Return the number of each process's outcome (its decision and notes) in the vocabulary."""
        return tuple(
            self.automata[process].states[number].outcome if number >= 0 else CRASHED - 1 - number
            for process, number in enumerate(state.processes)
        )

    def error(self, state: SystemState) -> str:
        """Return the message of the protocol error that a correct process raised, or an empty string if none did."""
        found = (
            self.automata[process].states[number].error
            for process, number in enumerate(state.processes)
            if number >= 0 and process not in self._byzantine
        )
        return next(filter(None, found), "")


def _with(numbers: Sequence[int], position: int, number: int) -> tuple[int, ...]:
    """Return a copy of ``numbers`` with the element at ``position`` replaced by ``number``."""
    return (*numbers[:position], number, *numbers[position + 1 :])
