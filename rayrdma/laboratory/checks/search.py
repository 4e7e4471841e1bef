"""A search for a linearization of one key's history, for any sequential specification.

The search advances from response to response (just-in-time linearization: Lowe, Testing for linearizability, 2017). A
*configuration* is one way to explain all responses so far: a state, plus the set of in-flight operations that are
already linearized. An operation is linearized as late as possible. When one responds that is not linearized yet, each
configuration is replaced by those that linearize some other in-flight operations first and this one last. If no
configuration remains, the operation cannot be linearized, and the previous configurations show which states were
possible.

A configuration has two bit sets of in-flight operations. *Used* operations have been applied to the state. *Settled*
operations already have a valid linearization point for their response.

Equal configurations are merged, and five rules keep their number small. By an exchange argument, none loses a solution:

  1. A read-only operation is linearized in the first state that gives its response.
  2. An operation whose response does not depend on the state can be placed just before an overwrite, which hides
     its effect. So once an overwrite is linearized, all such in-flight operations count as settled. They may still be
     linearized later for their effect.
  3. Among equal in-flight operations, the one that responds first is linearized first, and those with unknown outcomes
     last. Only a settled operation may be skipped.
  4. A configuration dominates another with the same state if it has used no operation that the other has not, and has
     settled every operation that the other has. So an operation with an unknown outcome is used only when needed.
  5. All states that no operation observes before they are overwritten are merged into one, UNSEEN. In that state,
     operations whose response does not depend on the state are settled.

At first, only a few of the configurations that explain a response are passed on to the next one: those that use the
fewest operations with unknown outcomes. At a dead end, the search backtracks by 1, 2, 4, ... responses and tries more
of the configurations left there, until none remain.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Generator, Hashable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import chain, count
from typing import Any

from .history import OK, HistoryOperation
from .specifications import UNSEEN, Specification

EXPLORED_PER_PASSED_ON = 2
"""The average number of configurations explored for each one that is passed on to the next response."""

State = Any
Found = tuple[int, list[State]] | None
"""The line of the first non-linearizable response and the states possible during its operation, or None."""


def counterexample(
    specification: Specification, operations: Sequence[HistoryOperation]
) -> Generator[None, None, Found]:
    """Search one key's non-failed operations for a counterexample, yielding after each step.

    Returns:
        None if the operations are linearizable, otherwise the counterexample as a `Found` pair.
    """
    search = _Search(specification, operations)
    frames = search.frames
    if not frames:
        return None
    search.go_to(frames[0])
    search.arrive(frames[0], specification.initial, 0, 0)
    here: int | None = 0
    furthest = tries = 0
    while here is not None:
        yield
        search.go_to(frames[here])
        explaining = yield from search.explain(frames[here], 2**tries)
        if explaining:
            if here + 1 == len(frames):
                return None
            if here == furthest:
                furthest, tries = here + 1, 0
            search.go_to(frames[here + 1])
            for configuration in explaining:
                search.arrive(frames[here + 1], *configuration)
        here = next((number for number in range(here + 1, furthest + 1) if frames[number].open), None)
        if here is None:
            tries += 1
            back = max(0, furthest + 1 - 2**tries)
            places = chain(range(back, furthest + 1), reversed(range(back)))
            here = next((number for number in places if frames[number].open), None)
    return search.states_at(frames[furthest])


class _Pending:
    """An operation in flight.

    Attributes:
        bit: the bit that represents this operation in a configuration's ``used`` and ``settled`` sets.
        what: the operation's name and argument.
        known: whether the operation's response is known.
        looks: whether the operation is read-only (rule 1).
        overwrites: whether the operation's resulting state and response are independent of the previous state.
        hides: whether the response is independent of the state, so that an overwrite can hide the effect (rule 2).
        order: the sort key, which puts earlier responses first.
    """

    __slots__ = ("bit", "hides", "known", "looks", "operation", "order", "overwrites", "what")

    def __init__(self, operation: HistoryOperation, bit: int, specification: Specification) -> None:
        self.operation = operation
        self.bit = bit
        self.what = operation.operation, operation.argument
        self.known = operation.outcome is OK
        self.looks = self.known and specification.looks(*self.what, operation.response)
        self.overwrites = specification.overwrites(*self.what)
        self.hides = specification.silent(*self.what)
        if self.hides and self.known:
            self.hides = specification.apply(specification.initial, *self.what)[1] == operation.response
        self.order = operation.ends, operation.invoked

    def __lt__(self, other: _Pending) -> bool:
        return self.order < other.order


class _Configurations:
    """A set of configurations in which none dominates another.

    Attributes:
        of: (state, used, settled) triples, grouped by the observable part of the state. ``used`` and ``settled`` are
            bit sets of operations.
    """

    def __init__(self) -> None:
        self.of: dict[Hashable, list[tuple[State, int, int]]] = {}

    def add(self, seen: Hashable, state: State, used: int, settled: int) -> bool:
        """Add a configuration and drop those it dominates. Return False, adding nothing, if it is dominated itself."""
        others = self.of.setdefault(seen, [])
        for _, other_used, other_settled in others:
            if not other_used & ~used and not settled & ~other_settled:
                return False
        others[:] = [other for other in others if used & ~other[1] or other[2] & ~settled]
        others.append((state, used, settled))
        return True


class _Frame:
    """The search state for one response.

    Attributes:
        due: the operation that responds.
        place: the response's index among the events.
        line: the response's line in the history file.
        before: the configurations that were reached before the response.
        after: the configurations that explain the response.
        to_explore: a heap of the ``before`` configurations that have not been expanded yet, best first.
        to_pass_on: a heap of the ``after`` configurations not yet tried on the next response, best first.
    """

    __slots__ = ("after", "before", "due", "line", "place", "to_explore", "to_pass_on")

    def __init__(self, due: _Pending, place: int, line: int) -> None:
        self.due, self.place, self.line = due, place, line
        self.before, self.after = _Configurations(), _Configurations()
        self.to_explore: list[tuple[int, int, Hashable, State, int, int, bool]] = []
        self.to_pass_on: list[tuple[int, int, int, State, int, int]] = []

    @property
    def open(self) -> bool:
        return bool(self.to_explore or self.to_pass_on)


class _Search:
    """A cursor in one key's history that tracks the operations in flight and how they can be linearized."""

    def __init__(self, specification: Specification, operations: Sequence[HistoryOperation]) -> None:
        self.specification = specification
        self.sight = specification.sight([(each.operation, each.argument, each.response) for each in operations])
        # Read-only operations in flight: (operation, argument) -> response -> bit set.
        self.read_only: dict[tuple[str, Any], dict[Any, int]] = {}
        # Operations in flight that modify the state, by (operation, argument), in the order of their responses.
        self.changing: dict[tuple[str, Any], list[_Pending]] = {}
        # Operations in flight that overwrite the state, by (operation, argument), in the order of their responses.
        self.overwriting: dict[tuple[str, Any], list[_Pending]] = {}
        self.covered = 0  # bit set of the operations whose effect an overwrite can hide
        self.unseen = 0  # the subset of `covered` that leaves an UNSEEN state UNSEEN
        self.unknown = 0  # bit set of the operations with unknown outcomes
        self.number = count()
        self.events: list[tuple[_Pending, bool]] = []  # (operation, True for its invocation or False for its response)
        self.place = 0
        self.frames: list[_Frame] = []
        events = [(operation.invoked, operation) for operation in operations]
        events += [(operation.responded or 0, operation) for operation in operations if operation.outcome is OK]
        in_flight: dict[int, _Pending] = {}
        free_bits: list[int] = []
        for line, operation in sorted(events, key=lambda event: event[0]):
            if line == operation.invoked:
                bit = free_bits.pop() if free_bits else 1 << len(in_flight)
                pending = in_flight[line] = _Pending(operation, bit, specification)
                self.unknown |= 0 if pending.known else bit
            else:
                pending = in_flight.pop(operation.invoked)
                self.frames.append(_Frame(pending, len(self.events), line))
                free_bits.append(pending.bit)
            self.events.append((pending, line == operation.invoked))

    def go_to(self, frame: _Frame) -> None:
        """Move the cursor forwards or backwards to just before this frame's response."""
        while self.place < frame.place:
            pending, invoked = self.events[self.place]
            (self.begin if invoked else self.end)(pending)
            self.place += 1
        while self.place > frame.place:
            self.place -= 1
            pending, invoked = self.events[self.place]
            (self.end if invoked else self.begin)(pending)

    def begin(self, pending: _Pending) -> None:
        if pending.looks:
            bits = self.read_only.setdefault(pending.what, {})
            bits[pending.operation.response] = bits.get(pending.operation.response, 0) | pending.bit
        else:
            insort((self.overwriting if pending.overwrites else self.changing).setdefault(pending.what, []), pending)
            if pending.known and pending.hides:
                self.covered |= pending.bit
                if (
                    not pending.overwrites
                    or self.sight(self.specification.apply(self.specification.initial, *pending.what)[0]) is UNSEEN
                ):
                    self.unseen |= pending.bit

    def end(self, pending: _Pending) -> None:
        if pending.looks:
            bits = self.read_only[pending.what]
            bits[pending.operation.response] &= ~pending.bit
            if not any(bits.values()):
                del self.read_only[pending.what]
        else:
            group = self.overwriting if pending.overwrites else self.changing
            group[pending.what].remove(pending)
            if not group[pending.what]:
                del group[pending.what]
            self.covered &= ~pending.bit
            self.unseen &= ~pending.bit

    def arrive(self, frame: _Frame, state: State, used: int, settled: int) -> None:
        """Try a configuration that explains all earlier responses on this frame's response."""
        seen = self.sight(state)
        settled |= self.reads_matching(state) | (self.unseen if seen is UNSEEN else 0)
        if frame.before.add(seen, state, used, settled):
            if settled & frame.due.bit:
                done = frame.due.looks or bool(used & frame.due.bit)
                # The operation is settled but not yet applied. If its effect is unobservable, apply it now, so that a
                # counterexample reports a reachable state.
                now = not done and seen is UNSEEN and self.unseen & frame.due.bit
                after = self.specification.apply(state, *frame.due.what)[0] if now else state
                self.explained(frame, seen, after, used, settled)
                if done:
                    return
            heappush(frame.to_explore, (self.count_unknown(used), next(self.number), seen, state, used, settled, False))

    def explained(self, frame: _Frame, seen: Hashable, state: State, used: int, settled: int) -> None:
        """Record a configuration that explains this frame's response, and queue it for the next frame."""
        used, settled = used & ~frame.due.bit, settled & ~frame.due.bit
        if frame.after.add(seen, state, used, settled):
            entry = self.count_unknown(used), -settled.bit_count(), next(self.number), state, used, settled
            heappush(frame.to_pass_on, entry)

    def explain(self, frame: _Frame, width: int) -> Generator[None, None, list[tuple[State, int, int]]]:
        """Return up to ``width`` configurations that explain this response and were not yet tried on the next one."""
        due, steps = frame.due, 0
        while frame.to_explore and not (
            frame.to_pass_on and (len(frame.to_pass_on) >= width or steps >= EXPLORED_PER_PASSED_ON * width)
        ):
            yield
            steps += 1
            _, _, seen, state, used, settled, vain = heappop(frame.to_explore)
            for pending, after in self.next_operations(seen, state, used, settled, vain):
                now_used, now_settled = used | pending.bit, settled | self.reads_matching(after)
                now_seen, answers = self.sight(after), now_settled != settled
                if now_seen is UNSEEN and pending.hides and not answers and pending is not due:
                    continue  # its effect is unobservable, so it can be linearized later
                if pending.overwrites:
                    now_settled |= self.covered & ~due.bit
                elif now_seen is UNSEEN:
                    now_settled |= self.unseen & ~due.bit
                if pending.known:
                    now_settled |= pending.bit
                if pending is due or (due.looks and now_settled & due.bit):
                    self.explained(frame, now_seen, after, now_used, now_settled)
                elif frame.before.add(now_seen, after, now_used, now_settled):
                    # If no read observed this overwrite, another overwrite right after it would reach nothing new.
                    now_vain = pending.overwrites and not answers
                    entry = (
                        self.count_unknown(now_used),
                        next(self.number),
                        now_seen,
                        after,
                        now_used,
                        now_settled,
                        now_vain,
                    )
                    heappush(frame.to_explore, entry)
        return [heappop(frame.to_pass_on)[3:] for _ in range(min(width, len(frame.to_pass_on)))]

    def next_operations(
        self, seen: Hashable, state: State, used: int, settled: int, vain: bool
    ) -> Iterator[tuple[_Pending, State]]:
        """Yield each modifying operation that can be linearized next, with the resulting state.

        If the state is UNSEEN, only overwrites are considered. If ``vain`` is true, the state comes from an overwrite
        that no operation observed, and further overwrites are skipped.
        """
        for group in (*([] if seen is UNSEEN else [self.changing]), *([] if vain else [self.overwriting])):
            for what, alike in group.items():
                after, response = self.specification.apply(state, *what)
                spared = False
                for pending in alike:
                    if not used & pending.bit and (not pending.known or pending.operation.response == response):
                        if not settled & pending.bit or pending.overwrites:
                            yield pending, after
                            break
                        # A settled operation can be saved for later if an equal one is available, so try both.
                        if not spared:
                            yield pending, after
                            spared = True

    def reads_matching(self, state: State) -> int:
        """Return the bit set of the in-flight read-only operations whose responses match this state."""
        bits = 0
        for what, responses in self.read_only.items():
            bits |= responses.get(self.specification.apply(state, *what)[1], 0)
        return bits

    def count_unknown(self, used: int) -> int:
        """Return how many operations with unknown outcomes are in the bit set ``used``."""
        return (used & self.unknown).bit_count()

    def states_at(self, frame: _Frame) -> tuple[int, list[State]]:
        """Return the counterexample for a frame whose response cannot be linearized.

        Returns:
            The response's line number in the history file, and every state that the key could have had between that
            operation's invocation and its response.
        """
        self.go_to(frame)
        states: dict[State, None] = {}
        for other in self.frames:
            if frame.due.operation.invoked < other.line <= frame.line:
                states |= {state: None for group in other.before.of.values() for state, *_ in group}
        for seen, group in frame.before.of.items():
            for configuration in group:
                states |= {after: None for _, after in self.next_operations(seen, *configuration, False)}
        return frame.line, list(states)
