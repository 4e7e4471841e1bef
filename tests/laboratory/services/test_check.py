"""The check of a service finds what is not linearizable, and nothing else."""

import random
import re
from collections.abc import Sequence
from dataclasses import replace
from itertools import permutations
from typing import Any

import pytest

from rayrdma import Links, Observation, Request
from rayrdma.events import Noted
from rayrdma.laboratory.checks.locate import locate_violation
from rayrdma.laboratory.checks.unknowns import CannotCheck
from rayrdma.laboratory.samples import SampleBook
from rayrdma.laboratory.services.check import linearizability
from rayrdma.laboratory.services.records import FOREIGN, make_value, note_reply, note_start, value_id

from .servers import SINGLE, Single, run

N = 3


class Script:
    """Records what the clients p1 and p2 would. It stands in for their processes."""

    def __init__(self) -> None:
        self.samples = SampleBook()
        self.trace: list[Noted] = []

    def note(self, what: str, value: float) -> None:
        self.samples.add(what, self.time, self.client, value)
        self.trace.append(Noted(self.time, self.client, what, value))

    def start(self, time: float, client: int, number: int, operation: Any, expected: int = 0) -> int:
        """Return the id of the value that the request stores."""
        self.time, self.client = time, client
        note_start(self, Request(client, 0, number, operation, 0), expected, 0)
        return number * N + client

    def reply(self, time: float, client: int, number: int, result: int = 0) -> None:
        self.time, self.client = time, client
        note_reply(self, number, result)

    def observe(self, **fields: Any) -> Observation:
        return Observation(Single, N, 0, (), (), (), samples=self.samples, **fields)

    def holds(self, **fields: Any) -> bool:
        return linearizability(self.observe(**fields)) is None


def read_after_write(gap: float) -> Script:
    """p2 starts a read ``gap`` after p1's write was answered, and does not see it."""
    script = Script()
    script.start(0, 1, 1, "write")
    script.reply(5, 1, 1)
    script.start(5 + gap, 2, 1, "read")
    script.reply(9, 2, 1)
    return script


@pytest.mark.parametrize(
    ("bug", "links", "finding"),
    [
        ("stale", None, "a read from .* found .*, but the key held"),
        ("loses", None, "found .*, but the key held"),
        ("repeats,retry=5,reads=0,swaps=1", Links(loss=0.1), r"p(\d)'s request (\d+), a swap .* found p\1#\2 in"),
        ("truncates", None, "found a value that no client wrote"),
        ("babbles", None, "a write from .* returned a value that no client wrote, but a write returns None"),
    ],
)
def test_a_bug_is_caught(bug: str, links: Links | None, finding: str) -> None:
    result = run(f"{SINGLE},bug={bug}", duration=300, links=links)
    assert result.verdict == "violated"
    assert re.search(finding, result.reason), result.reason


@pytest.mark.slow
def test_a_long_run_with_many_clients_is_checked_without_a_trace() -> None:
    assert run(f"{SINGLE},clients=64", duration=200).verdict == "done"
    assert run(f"{SINGLE},clients=64,bug=loses", duration=200).verdict == "violated"


def test_a_run_without_a_reply_does_not_pass() -> None:
    result = run(f"{SINGLE},bug=silent", duration=300)
    assert result.reason == "the check linearizability could not run: no request was answered"
    with pytest.raises(CannotCheck):
        Script().holds()


def test_a_byzantine_client_leaves_nothing_to_check() -> None:
    with pytest.raises(CannotCheck, match="Byzantine client"):
        read_after_write(1).holds(byzantine=frozenset({2}))


def test_events_of_the_same_simulated_time_count_in_their_order() -> None:
    assert not read_after_write(0).holds()
    script = Script()
    script.start(0, 1, 1, "write")
    script.start(5, 2, 1, "read")
    script.reply(5, 1, 1)
    script.reply(5, 2, 1)
    assert script.holds()


def test_on_ray_an_order_counts_only_beyond_the_error_of_the_clocks() -> None:
    assert read_after_write(0).holds(live=True)
    assert not read_after_write(0.001).holds(live=True)
    assert read_after_write(1).holds(live=True, clock_error=1)
    assert not read_after_write(1.001).holds(live=True, clock_error=1)


def test_a_lost_client_may_have_written_what_it_never_reported() -> None:
    script = Script()
    script.start(0, 2, 1, "read")
    script.reply(1, 2, 1, 7 * N + 1)
    assert script.holds(live=True, losses=["p1 was lost"])
    assert script.holds(live=True, crashed=frozenset({1}))
    assert not script.holds(live=True, crashed=frozenset({0}))
    assert not script.holds(crashed=frozenset({1}))


def test_the_violation_is_located_at_its_reply() -> None:
    script = read_after_write(1)
    position = len(script.trace) - 1
    script.start(10, 1, 2, "read")
    assert locate_violation(linearizability, replace(script.observe(duration=20), trace=script.trace)) == position


@pytest.mark.parametrize("value", ["", "p1#1", "p1#01...", "p9#1....", "p1#0....", "p1#-1...", "q1#1....", "p1#1#1.."])
def test_a_value_that_no_client_makes_has_no_id(value: str) -> None:
    assert value_id(make_value(1, 1, 8), N, 8) == N + 1
    assert value_id(value, N, 8) == FOREIGN


def can_be_ordered(calls: Sequence[dict[str, Any]]) -> bool:
    """Try every order. A request without a reply that never took effect is one that comes last."""

    def explains(order: Sequence[dict[str, Any]]) -> bool:
        value = 0
        for position, call in enumerate(order):
            if any(later.get("ends", 99) < call["starts"] for later in order[position:]):
                return False
            if call["operation"] != "write" and call.get("result", value) != value:
                return False
            if call["operation"] == "write" or (call["operation"] == "swap" and call["expected"] == value):
                value = call["value"]
        return True

    return any(map(explains, permutations(calls)))


def test_the_verdict_is_that_of_trying_every_order() -> None:
    verdicts = []
    for seed in range(600):
        rng, script, calls = random.Random(seed), Script(), []
        for time in range(9):
            values = [0, *(call["value"] for call in calls if call["operation"] != "read")]
            if (waiting := [call for call in calls if "ends" not in call]) and (len(calls) == 5 or rng.random() < 0.5):
                call = rng.choice(waiting)
                call.update(ends=time, result=rng.choice(values[-2:]) * (call["operation"] != "write"))
                script.reply(0, 1, call["number"], call["result"])
            elif len(calls) < 5:
                call = {"number": time + 1, "operation": rng.choice(["read", "write", "swap"]), "starts": time}
                call["expected"] = rng.choice(values)
                call["value"] = script.start(0, 1, call["number"], call["operation"], call["expected"])
                calls.append(call)
        verdicts.append(script.holds())
        assert verdicts[-1] == can_be_ordered(calls), seed
    assert 100 < sum(verdicts) < 500
