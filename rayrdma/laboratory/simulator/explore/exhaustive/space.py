"""A traversal that visits each reachable state of a system once, and counts the schedules through those states."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from .symmetry import Symmetry
from .system import StateGraph, SystemState, Transition

Path = tuple[Transition, ...]


@dataclass
class Space:
    """Statistics of the search of one system's state space.

    Attributes:
        states: the number of states visited.
        steps: the number of transitions out of those states.
        schedules: the number of paths from the initial state to a terminal state. 0 until the search is ``finished``.
        finished: whether every reachable state was visited.
        ended: whether the traversal's ``seen`` callback stopped the search.
    """

    states: int = 0
    steps: int = 0
    schedules: int = 0
    finished: bool = False
    ended: bool = False


@dataclass
class _Visit:
    """A frame of the search stack: a state, its unexplored successors, and the schedules counted from it so far."""

    state: SystemState
    rest: Iterator[tuple[tuple[Transition, ...], SystemState]]
    schedules: int


@dataclass
class Traversal:
    """A depth-first search through the states of a system.

    Args:
        seen: called once for each distinct outcome of the whole system, with a state that has it and a path to that
            state. Returning True stops the search.
        symmetric: whether to merge states that differ only in the order of the memories.
    """

    system: StateGraph
    seen: Callable[[SystemState, Path], bool]
    symmetric: bool
    space: Space = field(default_factory=Space)

    def __post_init__(self) -> None:
        self._symmetry = Symmetry(self.system.automata, self.system.m)
        self._outcomes: set[object] = set()
        # The number of schedules from each visited state. It is 0 while the state is on the stack.
        self._schedules: dict[SystemState, int] = {}
        self._stack: list[_Visit] = []
        self._enter(self.system.initial())

    def advance(self, until: float = float("inf"), states: float = float("inf")) -> None:
        """Keep searching until the `time.monotonic` deadline ``until``, or until ``states`` states were visited."""
        way, known, space = self._stack, self._schedules, self.space
        while way and not space.ended:
            visit = way[-1]
            for _, state in visit.rest:
                if self.symmetric:
                    state = self._symmetry.canonical(state)
                schedules = known.get(state)
                if schedules is None:
                    self._enter(state)
                    break
                visit.schedules += schedules
            else:
                known[visit.state] = visit.schedules
                way.pop()
                if way:
                    way[-1].schedules += visit.schedules
                else:
                    if self.symmetric:
                        self._symmetry.check()
                    space.schedules, space.finished = visit.schedules, True
            if space.states >= states or (not space.states % 64 and time.monotonic() > until):
                return

    def _enter(self, state: SystemState) -> None:
        space = self.space
        outcome = self.system.outcome(state), self.system.error(state)
        followers = [] if outcome[1] else self.system.successors(state)
        self._stack.append(_Visit(state, iter(followers), 0 if followers else 1))
        self._schedules[state] = 0  # a path that returns to this state is a cycle, and counts as no schedule
        space.states += 1
        space.steps += len(followers)
        if outcome not in self._outcomes:
            self._outcomes.add(outcome)
            space.ended = self.seen(*self._concrete_path())

    def _concrete_path(self) -> tuple[SystemState, Path]:
        """Return the current state and a path to it, without the renumbering of memories by symmetry reduction."""
        state = self.system.initial()
        path: list[Transition] = []
        for visit in self._stack[1:]:
            path_on, state = next(
                (events, after)
                for events, after in self.system.successors(state)
                if (self._symmetry.canonical(after) if self.symmetric else after) == visit.state
            )
            path += path_on
        return state, tuple(path)
