"""After replicas have diverged, the error names the non-deterministic method."""

from __future__ import annotations

import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

from rayrdma.replication.consensus.interface import Call, Moment
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.divergence import explain_divergence, retrace
from tests.replication.state_machine.test_actor_machine import Account


def commands(*calls: tuple[Any, ...]) -> list[Call]:
    return [(method, pack(args), Moment(place, place)) for place, (method, *args) in enumerate(calls)]


def test_a_method_that_reads_the_clock_is_named() -> None:
    machine = ActorMachine(Account())
    before = machine.snapshot()
    calls = commands(("put", 1), ("draw",), ("when",), ("put", -1), ("clock",), ("put", 2))
    assert explain_divergence(machine, before, calls) == (
        "Account.clock is not deterministic: two runs with the same state and arguments differ; "
        "use rayrdma.now() for the time and rayrdma.random() for random numbers"
    )
    assert machine.value.balance == 0, "it runs on copies"
    assert explain_divergence(machine, before, calls[:4]).startswith(
        "the replicas of Account have diverged, but no call since the last snapshot explains it; check the methods"
    )


def test_a_method_that_differs_between_processes_is_named() -> None:
    machine = ActorMachine(Account())
    calls = commands(("put", 1), ("spread", set("abcdefghijklmnop")), ("put", 2))
    script = (
        "import pickle, sys; from tests.replication.state_machine.test_actor_machine import *\n"
        "from rayrdma.replication.state_machine.divergence import retrace; "
        "print(*retrace(ActorMachine(Account()), *pickle.loads(sys.stdin.buffer.read())))"
    )
    traces = [
        subprocess.run(
            [sys.executable, "-c", script],
            input=pickle.dumps((machine.snapshot(), calls)),
            env={"PYTHONHASHSEED": seed},
            cwd=Path(__file__).parents[3],
            capture_output=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    ]
    theirs = [list(map(int, trace.split())) for trace in traces]
    assert theirs[0][0] == theirs[1][0]
    different = next(trace for trace in theirs if trace != retrace(machine, machine.snapshot(), calls))
    assert explain_divergence(machine, machine.snapshot(), calls, different) == (
        "Account.spread differs between processes: check whether it depends on the order of a set (sort it first), "
        "on a global variable, or on the node that it runs on"
    )
