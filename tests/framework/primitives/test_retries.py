"""Who holds something or waits is killed, and runs again: no barrier gets out of step, and no item is lost."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from rayrdma.framework.primitives import barriers, lock_state, queue_state
from rayrdma.framework.primitives.barriers import PARTY_LEASE_S, Gate
from rayrdma.framework.primitives.lock_state import Leases
from rayrdma.framework.primitives.queue_state import Items

SECOND = 1.0


class Clock:
    """What `now` says to methods of the state."""

    def __init__(self) -> None:
        self.time = 1_000.0

    def __call__(self) -> float:
        return self.time

    @contextmanager
    def used_by(self, module: Any) -> Iterator[None]:
        with patch.multiple(module, now=self, lease_seconds_left=lambda until, _: until - self.time):
            yield


class Party:
    """A task that waits again and again, as `Barrier.wait` does it."""

    def __init__(self, name: str, gate: Gate, acts: bool) -> None:
        self.name, self.gate, self.acts = name, gate, acts
        self.passed, self.waits = 0, None

    def step(self) -> None:
        if self.waits is None:
            self.waits = self.gate.arrive(self.name, self.acts)
            return
        round, place = self.waits
        if self.gate.is_to_act(self.name):
            self.gate.open(round)
        if self.gate.is_open(round):
            self.gate.stay(self.name, round, place)
            self.passed, self.waits = self.passed + 1, None
        else:
            self.waits = round, self.gate.stay(self.name, round, place, self.acts)

    def is_killed(self) -> None:
        """Ray runs the task again, which waits anew if it did."""
        self.waits = None


@given(
    st.integers(1, 4),
    st.booleans(),
    st.lists(st.tuples(st.integers(0, 3), st.sampled_from(["step", "step", "step", "is_killed", "pause"]))),
)
def test_a_party_that_runs_again_counts_once(parties: int, acts: bool, steps: list[tuple[int, str]]) -> None:
    clock = Clock()
    with clock.used_by(barriers):
        gate = Gate(parties)
        tasks = [Party(f"task {number}", gate, acts) for number in range(parties)]
        for number, what in steps:
            task = tasks[number % parties]
            if what == "pause":  # the others say meanwhile that they live
                for _ in range(int(PARTY_LEASE_S) + 1):
                    clock.time += SECOND
                    for other in tasks:
                        if other is not task and other.waits is not None and not gate.is_open(other.waits[0]):
                            other.step()
            else:
                getattr(task, what)()
            passed = [task.passed for task in tasks]
            assert max(passed) - min(passed) <= 1, "one has overtaken another"
        for task in tasks * 4 * parties:
            task.step()
        assert min(task.passed for task in tasks) > min(passed, default=0) if steps else True, "it stands still"


def test_who_was_killed_hears_that_the_barrier_has_opened() -> None:
    gate = Gate(2)
    killed, other = (Party(name, gate, acts=False) for name in ("killed", "other"))
    killed.step()
    other.step()
    killed.is_killed()
    for _ in range(2):
        killed.step()
        other.step()
    assert (killed.passed, other.passed) == (1, 1)
    assert gate.waiting.keys() == {0}, "only the other one waits for the next round"


@given(st.lists(st.sampled_from(["put", "lend", "get", "well", "badly", "renew", "die", "pause"])))
def test_an_item_comes_back_unless_it_is_done(steps: list[str]) -> None:
    clock, numbers = Clock(), count()
    with clock.used_by(queue_state):
        queue = Items(0)
        left: deque[int] = deque()
        holders: dict[str, Any] = {}
        dead: list[Any] = []
        for step in steps:
            holder = next(iter(holders), None)
            if step == "put":
                left.append(next(numbers))
                queue.put([left[-1]])
            elif step == "lend":
                name = f"holder {next(numbers)}"
                if items := queue.lend(name, 10):
                    holders[name] = items[0]
                    assert items[0] in left
                    left.remove(items[0])
            elif step == "get":
                for item in queue.get(1):
                    left.remove(item)
            elif holder is None:
                continue
            elif step in ("well", "badly"):
                assert queue.done(holder, step == "well")
                item = holders.pop(holder)
                if step == "badly":
                    left.append(item)
                    assert queue.items[0] == item
            elif step == "renew":
                clock.time += 9
                assert all(queue.renew(each, 10) for each in holders)
            elif step == "die":
                dead.append(holders.pop(holder))
            if step == "pause" or step == "renew":
                continue
            assert queue.size() == len(left) + len(holders) + len(dead) - sum(item in queue.items for item in dead)
        clock.time += 11
        for holder in holders:
            assert not queue.renew(holder, 10), "its time is over"
        assert sorted(queue.get(queue.size())) == sorted([*left, *holders.values(), *dead])


def test_tokens_never_fall() -> None:
    clock = Clock()
    with clock.used_by(lock_state):
        last = 0
        for _ in range(3):  # made anew each time, as after the end of its Ray
            made = Leases(1)
            for number in range(5):
                token, _ = made.acquire(f"{number}", 0.1, None)
                assert token > last
                last = token
                clock.time += 0.2


def test_a_permit_has_one_holder() -> None:
    clock = Clock()
    with clock.used_by(lock_state):
        permits = Leases(1)
        token, _ = permits.acquire("driver", 10, None)
        assert permits.take_over(token, "task", 10)
        assert not permits.renew("driver", 10)
        assert not permits.release("driver")
        assert permits.take_over(token, "the task again", 10)
        clock.time += 11
        assert not permits.take_over(token, "too late", 10)
