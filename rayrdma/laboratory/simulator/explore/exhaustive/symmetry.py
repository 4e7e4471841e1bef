"""Symmetry reduction: states that differ only in the numbering of the memories are treated as one.

The reduction is sound only if the processes treat all memories alike, and a protocol need not. So the search assumes
symmetry, and `Symmetry.check` proves it afterwards: every observed step of a process must also occur with the memories
permuted.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, groupby, permutations, product

from .automata import START, Input, ProcessAutomaton, ProcessStep
from .system import SystemState

Order = tuple[int, ...]
"""A permutation of the memories: element i is the memory that moves to position i."""


class Asymmetric(Exception):
    """Raised when a process does not treat all memories alike, so that symmetry reduction is unsound."""


class Symmetry:
    """The canonical forms of a system's states under permutations of its memories."""

    def __init__(self, automata: Sequence[ProcessAutomaton], memories: int) -> None:
        self._automata = automata
        self._m = memories
        self._images: list[dict[tuple[int, Order], int]] = [{} for _ in automata]

    def canonical(self, state: SystemState) -> SystemState:
        """Return the one representative of all states that equal ``state`` up to a permutation of the memories.

        Raises:
            Asymmetric: a process's behaviour depends on the order of the memories.
        """
        m, under_way = self._m, state.under_way
        columns = [(state.memories[memory], *under_way[memory::m]) for memory in range(m)]
        by_column = sorted(range(m), key=columns.__getitem__)
        alike = [list(group) for _, group in groupby(by_column, key=columns.__getitem__)]
        if len(alike) == m:
            order = tuple(by_column)
            processes = self._reordered(state, order)
        else:  # Some memories are in the same state, so break the tie by the states of the processes.
            orders = (tuple(chain(*parts)) for parts in product(*map(permutations, alike)))
            processes, order = min((self._reordered(state, order), order) for order in orders)
        if processes == state.processes and by_column == list(range(m)):
            return state
        return state._replace(
            processes=processes,
            memories=tuple(state.memories[memory] for memory in order),
            under_way=tuple(under_way[first + memory] for first in range(0, len(under_way), m) for memory in order),
        )

    def check(self) -> None:
        """Verify that the reduction was sound, by checking every observed step under every permutation.

        Raises:
            Asymmetric: a step differs under some permutation, so the search must be repeated without the reduction.
        """
        orders = list(permutations(range(self._m)))[1:]
        for process, automaton in enumerate(self._automata):
            for (state, what), step in automaton.seen():
                for order in orders:
                    self._check_step(process, state, what, step, order)

    def _check_step(self, process: int, state: int, what: Input, step: ProcessStep, order: Order) -> None:
        image = self._image(process, state, order)
        if self._image(process, image, _inverse(order)) != state:
            raise Asymmetric
        mirrored = self._step(process, image, what, step, order)
        if mirrored != self._image(process, step.state, order):
            raise Asymmetric

    def _reordered(self, state: SystemState, order: Order) -> tuple[int, ...]:
        return tuple(
            number if number < 0 else self._image(process, number, order)
            for process, number in enumerate(state.processes)
        )

    def _image(self, process: int, state: int, order: Order) -> int:
        """Return the state that a process would reach if its history had the memories permuted by ``order``."""
        images = self._images[process]
        image = images.get((state, order))
        if image is None:
            automaton = self._automata[process]
            image = own = 0
            for what in automaton.states[state].history:
                if what == START:
                    requests = automaton.start().requests
                    if sorted(requests) != _mirrored(requests, order):
                        raise Asymmetric
                else:
                    step = automaton.step(own, what)
                    image = self._step(process, image, what, step, order)
                    own = step.state
            images[state, order] = image
        return image

    def _step(self, process: int, image: int, what: Input, step: ProcessStep, order: Order) -> int:
        """Apply the permuted input to the permuted state ``image``, and return the next state.

        Raises:
            Asymmetric: the process does not issue the permuted requests and the same messages as in the original
                ``step``.
        """
        kind, where, number = what
        if kind == "response":
            what = kind, _inverse(order)[where], number
        try:
            mirrored = self._automata[process].step(image, what)
        except LookupError:
            raise Asymmetric from None
        if sorted(mirrored.requests) != _mirrored(step.requests, order) or mirrored.messages != step.messages:
            raise Asymmetric
        return mirrored.state


def _mirrored(requests: Sequence[tuple[int, int]], order: Order) -> list[tuple[int, int]]:
    """Return the (memory, request) pairs with their memories permuted by ``order``, sorted."""
    place = _inverse(order)
    return sorted((place[memory], request) for memory, request in requests)


def _inverse(order: Order) -> Order:
    places = [0] * len(order)
    for place, memory in enumerate(order):
        places[memory] = place
    return tuple(places)
