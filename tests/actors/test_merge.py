"""Merging the records of processes with unrelated clocks gives a trace that could have happened."""

import random
from collections import defaultdict
from dataclasses import replace

import msgspec
import pytest

from rayrdma import After, Crash, Experiment, RunConfig
from rayrdma.actors.tracing import merge
from rayrdma.events import Crashed, Delivered, TookEffect
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.simulator.engine import simulate


def merged(protocol, seed, skew):
    """Split a simulated trace into what each party would record, and merge that again."""
    faults = [Crash(process=0, at=After("operation", 2))]
    faults += [Crash(memory=1, at=9)] * (protocol != "paxos")
    scenario = Experiment(protocol, faults=faults, run=RunConfig(schedule="jitter", seed=seed)).scenario()
    observation = next(simulate(scenario)).observation
    offsets = [random.Random(f"{seed}/{process}").uniform(0, skew) for process in range(scenario.n)]
    logs, orders, dead = defaultdict(list), defaultdict(list), {}
    for event in observation.trace:
        if isinstance(event, TookEffect):
            orders[event.memory].append(event.process)
        elif isinstance(event, Crashed) and event.what == "memory":
            dead[event.number] = 0.0
        else:
            process = event.number if isinstance(event, Crashed) else event.process
            logs[process].append(msgspec.structs.replace(event, time=event.time + offsets[process]))
    trace = merge.merge_trace(scenario, logs, orders, dead)
    assert len(trace) == len(observation.trace)
    return replace(observation, trace=trace, live=True, derived={})


@pytest.mark.parametrize("protocol", ["paxos", "disk-paxos", "protected-memory-paxos", "aligned-paxos"])
def test_all_checks_hold_whatever_the_clocks_show(protocol):
    for seed in range(10):
        observation = merged(protocol, seed, skew=100)
        assert check(observation) == []
        times = [event.time for event in observation.trace]
        assert times == sorted(times)


@pytest.mark.parametrize(("protocol", "broken"), [("paxos", "links"), ("disk-paxos", "one outstanding operation")])
def test_the_model_catches_a_merge_by_the_clocks_alone(monkeypatch, protocol, broken):
    monkeypatch.setattr(merge, "_needed_by", lambda event: None)
    assert broken in {each.check for seed in range(5) for each in check(merged(protocol, seed, skew=100))}


def test_an_event_without_a_cause_is_kept():
    scenario = Experiment("paxos").scenario()
    forged = Delivered(1.0, 0, 1, "never sent")
    assert merge.merge_trace(scenario, {0: [forged]}, {}, {}) == [forged]
