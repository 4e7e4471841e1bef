"""The kernel whose next event is chosen: what it runs are runs of the model, told by their choices."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import pytest

from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.faults.plan import Crash, Fault, Pause
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.run import observe
from rayrdma.laboratory.simulator.schedule import Adversary, Constant, OmegaOutput, Schedule
from rayrdma.laboratory.simulator.stepper import (
    Chooser,
    ReplayChoices,
    ReplayEventOrder,
    ScriptedOmega,
    Stepper,
    choose_first,
)
from rayrdma.model.graph import complete
from rayrdma.model.protocol import Protocol
from rayrdma.model.trace import Event, LeaderChanged, Resumed, encode_trace
from rayrdma.protocols import PROTOCOLS, DiskPaxos, ProtectedMemoryPaxos

EVENT_LIMIT = 3_000
ALL = pytest.mark.parametrize("protocol", PROTOCOLS.values(), ids=lambda protocol: protocol.name)


def made(engine: type[Kernel], protocol: type[Protocol], schedule: Schedule, faults: Sequence[Fault] = ()) -> Any:
    n = protocol.usual_processes
    graph = complete(n) if protocol.needs_graph else None
    inputs = [process % 2 if protocol.binary else f"v{process}" for process in range(n)]
    memories = n if graph else 3 if protocol.needs_memories else 0
    return engine(protocol, inputs, memories, schedule, faults, graph=graph, trace=True)


def stepped(
    choose: Chooser, protocol: type[Protocol], schedule: Schedule | None = None, faults: Sequence[Fault] = ()
) -> Stepper:
    stepper: Stepper = made(Stepper, protocol, schedule or ScriptedOmega(), faults)
    stepper.run_with_chooser(choose, EVENT_LIMIT)
    stepper.close()
    return stepper


def trace(kernel: Kernel) -> list[Event]:
    assert kernel.trace is not None
    return kernel.trace


def walk(seed: int) -> Chooser:
    draw = random.Random(seed).random
    return lambda pending: int(draw() * len(pending))


@ALL
def test_choosing_the_first_again_and_again_is_the_common_case(protocol: type[Protocol]) -> None:
    kernel = made(Kernel, protocol, Constant())
    kernel.run()
    kernel.close()
    stepper = stepped(choose_first, protocol)
    assert stepper.choices == []
    assert encode_trace(trace(stepper)) == encode_trace(trace(kernel))


@pytest.mark.sampled
@ALL
def test_any_order_is_a_run_of_the_model(protocol: type[Protocol]) -> None:
    for seed in range(4):
        stepper = stepped(walk(seed), protocol)
        assert check(observe(stepper)) == [], seed
        times = [event.time for event in trace(stepper) if not hasattr(event, "number")]
        assert times == sorted(times), seed


@pytest.mark.sampled
@ALL
def test_the_choices_make_the_same_run_again(protocol: type[Protocol]) -> None:
    for seed in range(2):
        stepper = stepped(walk(seed), protocol)
        assert not stepper.choices or stepper.choices[-1] > 0
        again = stepped(ReplayChoices(stepper.choices), protocol)
        assert encode_trace(trace(again)) == encode_trace(trace(stepper)), seed


def test_what_a_schedule_did_can_be_told_by_choices() -> None:
    for seed in range(20):
        schedule = Adversary(seed, 3, 3)
        by = stepped(choose_first, DiskPaxos, schedule)
        given = ScriptedOmega(schedule.leaderships(), schedule.stabilises)
        told = stepped(ReplayEventOrder(by.numbers), DiskPaxos, given)
        assert told.numbers == by.numbers, seed
        assert [(d.process, d.value) for d in told.decisions] == [(d.process, d.value) for d in by.decisions], seed
        again = stepped(ReplayChoices(told.choices), DiskPaxos, given)
        assert encode_trace(trace(again)) == encode_trace(trace(told)), seed


def test_choices_that_fit_no_more_are_the_common_case() -> None:
    assert trace(stepped(ReplayChoices([1000] * 10), DiskPaxos)) == trace(stepped(choose_first, DiskPaxos))


def test_whoever_is_late_makes_time_go_on() -> None:
    """At each time effects come before deliveries, so a late effect is not of the time of a delivery before it."""
    stepper = stepped(lambda pending: len(pending) - 1, ProtectedMemoryPaxos)
    assert stepper.now > len({event.time for event in trace(stepped(choose_first, ProtectedMemoryPaxos))})
    assert check(observe(stepper)) == []


def last_first(kind: str) -> Chooser:
    """Events of this kind come as late as can be."""

    def choose(pending: Sequence[Any]) -> int:
        others = (position for position, entry in enumerate(pending) if entry[2].__name__ != kind)
        return next(others, 0)

    return choose


def test_no_pause_begins_after_its_end() -> None:
    stepper = stepped(last_first("pause"), ProtectedMemoryPaxos, faults=[Pause(0, 1, 5)])
    assert not any(isinstance(event, Resumed) for event in trace(stepper))
    assert not stepper.undecided()


def test_omega_stays_accurate() -> None:
    """Named is whoever is up and has the least number; what it was to say before comes too late."""
    leaderships = [OmegaOutput(1, process, 2) for process in range(3)]
    stepper = stepped(
        last_first("elect"), ProtectedMemoryPaxos, ScriptedOmega(leaderships, 2), [Crash(process=0, at=0.0)]
    )
    assert {event.leader for event in trace(stepper) if isinstance(event, LeaderChanged)} == {1}
    assert {decided.value for decided in stepper.decisions} == {"v1"}
