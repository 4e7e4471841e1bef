"""Processes and memories as automata whose transitions are learned on demand and cached.

States, operations, responses and messages are interned as integers, so equal things have equal numbers. To learn a new
transition of a process, the automaton replays the inputs that led to the state, and then applies the new input.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from rayrdma.laboratory.faults.behaviour import CollusionPlan
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.watchdog import runs_protocol_steps
from rayrdma.model.equality import value_key
from rayrdma.model.errors import NoTime, ProtocolError
from rayrdma.model.memory import Memory
from rayrdma.model.operations import READ_KINDS, Kind
from rayrdma.model.outcomes import NAK
from rayrdma.model.protocol import create_protocol
from rayrdma.model.regions import ENCODE, Region, Value

from .fingerprint import fingerprint
from .local import LocalProcess, seed_of

T = TypeVar("T")

Input = tuple[str, int, int]
"""An input of a process, as (kind, source, number).

The source is the responding memory, the message's sender, or the timer's position. The number identifies the response
or message in the `Vocabulary`.
"""
START: Input = ("start", 0, 0)


class InternTable(Generic[T]):
    """An interning table, which assigns consecutive numbers to distinct values."""

    def __init__(self) -> None:
        self.things: list[T] = []
        self._numbers: dict[Hashable, int] = {}

    def of(self, thing: T, key: Hashable) -> int:
        """Return the number of ``thing``, assigning a new one if needed. Values with equal keys share a number."""
        number = self._numbers.get(key)
        if number is None:
            number = self._numbers[key] = len(self.things)
            self.things.append(thing)
        return number


def key_of(value: Any) -> Hashable:
    """Return a hashable key that is equal only for values that a protocol cannot distinguish."""
    if isinstance(value, tuple):
        return tuple(map(key_of, value))
    kind: type = type(value)
    try:
        return kind, ENCODE(value)
    except (TypeError, OverflowError):
        return kind, value_key(value)


@dataclass(frozen=True)
class AnonymousOperation:
    """A memory operation without its issuing process or target memory, so that equal requests share a number."""

    kind: Kind
    region: str
    register: int
    argument: Any


@dataclass(frozen=True)
class ProcessStep:
    """A process's reaction to one input.

    Attributes:
        state: the number of the next state.
        requests: the operations that the process issued, as (memory, request number) pairs.
        messages: the messages that the process sent, as (receiver, message number) pairs.
    """

    state: int
    requests: tuple[tuple[int, int], ...]
    messages: tuple[tuple[int, int], ...]


@dataclass(frozen=True)
class LocalState:
    """A summary of one state of a process.

    Attributes:
        history: one sequence of inputs that leads to this state.
        outcome: the number of the process's `ProcessOutcome` in this state.
        dead: the memories whose outstanding response no longer matters to the process.
        elections, changes: whether the process is waiting to be elected, and whether it is waiting for a memory change.
        sleeps: the number of timers that the process is waiting for.
        over: whether the process has finished, so that no input can make it act again.
        error: the message of the `ProtocolError` that the process raised, or an empty string.
    """

    history: tuple[Input, ...]
    outcome: int = 0
    dead: frozenset[int] = frozenset()
    elections: bool = False
    changes: bool = False
    sleeps: int = 0
    over: bool = False
    error: str = ""


@dataclass(frozen=True)
class ProcessOutcome:
    """The outcome of one process: its decision, if any, and the notes that it recorded for the checks."""

    decided: bool
    decision: Value
    notes: tuple[tuple[str, Any], ...]


class Vocabulary:
    """The interning tables that all automata of a system share: requests, responses, messages and outcomes."""

    def __init__(self) -> None:
        self.requests: InternTable[AnonymousOperation] = InternTable()
        self.responses: InternTable[Any] = InternTable()
        self.messages: InternTable[Any] = InternTable()
        self.outcomes: InternTable[ProcessOutcome] = InternTable()


class ProcessAutomaton:
    """The automaton of one process, whose transitions are learned by running the protocol's code."""

    def __init__(self, scenario: Scenario, id: int, vocabulary: Vocabulary) -> None:
        self._scenario = scenario
        self._id = id
        self._byzantine = scenario.byzantine().get(id)
        self._regions = {region.name: region for region in scenario.regions()}
        self._vocabulary = vocabulary
        self._states: InternTable[LocalState] = InternTable()
        self.states = self._states.things
        self._steps: dict[tuple[int, Input], ProcessStep] = {}
        self._first: ProcessStep | None = None
        self._last: tuple[tuple[Input, ...], LocalProcess, Any] | None = None

    def start(self) -> ProcessStep:
        if self._first is None:
            self._first = self._learn((), START)
        return self._first

    def step(self, state: int, what: Input) -> ProcessStep:
        step = self._steps.get((state, what))
        if step is None:
            step = self._steps[state, what] = self._learn(self.states[state].history, what)
        return step

    def seen(self) -> list[tuple[tuple[int, Input], ProcessStep]]:
        return list(self._steps.items())

    def _learn(self, history: tuple[Input, ...], what: Input) -> ProcessStep:
        if history and self._last is not None and self._last[0] == history:
            process, main = self._last[1:]
        else:
            process, main = self._replay(history)
        self._last = None
        process.issued.clear()
        process.sent.clear()
        error = ""
        try:
            main = self._apply(process, what) or main
        except NoTime:
            raise
        except ProtocolError as wrong:
            error = str(wrong)
        vocabulary = self._vocabulary
        requests = tuple(
            (
                asked.memory,
                vocabulary.requests.of(
                    AnonymousOperation(asked.kind, asked.region, asked.register, asked.argument),
                    (asked.kind, asked.region, asked.register, key_of(asked.argument)),
                ),
            )
            for asked in process.issued
        )
        messages = tuple((to, vocabulary.messages.of(message, key_of(message))) for to, message in process.sent)
        if error:
            state = self._states.of(LocalState((*history, what), error=error), ("error", error))
        else:
            key, dead = fingerprint(process, main)
            found = self._describe(process, main, (*history, what), dead)
            state = self._states.of(found, key)
            if self.states[state] is found:
                self._last = (found.history, process, main)
        return ProcessStep(state, requests, messages)

    def _replay(self, history: tuple[Input, ...]) -> tuple[LocalProcess, Any]:
        if self._last is not None:
            self._last[2].fence()
        process = LocalProcess(self._scenario, self._id, self._regions, self._byzantine is not None)
        main = None
        for what in history:
            main = self._apply(process, what) or main
        return process, main

    @runs_protocol_steps
    def _apply(self, process: LocalProcess, what: Input) -> Any:
        kind, where, number = what
        vocabulary = self._vocabulary
        match kind:
            case "start":
                return self._begin(process)
            case "response":
                process.respond(where, vocabulary.responses.things[number])
            case "delivery":
                process.deliver(where, vocabulary.messages.things[number])
            case "timer":
                process.wake(where)
            case "elected":
                process.elect()
            case "changed":
                process.change()
        return None

    def _begin(self, process: LocalProcess) -> Any:
        value, protocol = self._scenario.inputs[self._id], self._scenario.protocol
        if self._byzantine is None:
            main = create_protocol(protocol, process).propose(value)
        else:
            main = self._byzantine(process, protocol, CollusionPlan([self._id], seed_of(self._scenario))).run(value)
        task = process.start(main)
        process.run_ready()
        return task

    def _describe(
        self, process: LocalProcess, main: Any, history: tuple[Input, ...], dead: frozenset[int]
    ) -> LocalState:
        outcome = ProcessOutcome(process.decided, process.decision, tuple(process.notes))
        key = key_of((outcome.decided, outcome.decision, outcome.notes))
        asked = (memory for memory, operation in enumerate(process.outstanding) if operation is not None)
        return LocalState(
            history,
            self._vocabulary.outcomes.of(outcome, key),
            dead,
            elections=bool(process.elections),
            changes=bool(process.changes),
            sleeps=len(process.sleeps),
            over=main.done and dead.issuperset(asked),
        )


class MemoryAutomaton:
    """The automaton of a memory. Memories with the same regions can share one.

    A state consists of each region's permission and registers.

    Attributes:
        initial: the number of the state of a fresh memory.
    """

    def __init__(self, layout: Sequence[Region], vocabulary: Vocabulary) -> None:
        self._layout = layout
        self._vocabulary = vocabulary
        self._states: InternTable[dict[str, Any]] = InternTable()
        self._steps: dict[tuple[int, int, int], tuple[int, int, bool]] = {}
        self.initial = self._number(Memory(layout))

    def step(self, state: int, process: int, request: int) -> tuple[int, int, bool]:
        """Apply a request. Return the next state, the response's number, and whether a poller would see a change."""
        known = self._steps.get((state, process, request))
        if known is None:
            known = self._steps[state, process, request] = self._learn(state, process, request)
        return known

    def _learn(self, state: int, process: int, request: int) -> tuple[int, int, bool]:
        memory = Memory(self._layout)
        for name, (permission, registers) in self._states.things[state].items():
            memory.regions[name].permission, memory.regions[name].registers = permission, list(registers)
        asked = self._vocabulary.requests.things[request]
        response = memory.apply(process, asked.kind, asked.region, asked.register, asked.argument)
        seen = asked.kind not in READ_KINDS and response is not NAK
        return self._number(memory), self._vocabulary.responses.of(response, key_of(response)), seen

    def _number(self, memory: Memory) -> int:
        content = {name: (state.permission, tuple(state.registers)) for name, state in memory.regions.items()}
        key = tuple((name, permission, key_of(registers)) for name, (permission, registers) in content.items())
        return self._states.of(content, key)
