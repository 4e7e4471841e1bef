"""Every behaviour against every protocol: it runs, or is refused in a line that says what it is for."""

from __future__ import annotations

import random
import re

import pytest

from rayrdma import Experiment, RunConfig
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.faults.byzantine import BEHAVIOURS, attacked_protocol_names
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.simulator.engine import create_kernel
from rayrdma.laboratory.simulator.kernel import Kernel, World
from rayrdma.laboratory.simulator.run import observe
from rayrdma.model.errors import UsageError
from rayrdma.protocols import NAMED
from tests.fuzz import schedule
from tests.schedules import ROOT, schedules

EVENTS = 1500
"""A protocol that knows crashes only may try for ever against a liar."""


@pytest.mark.sampled
@pytest.mark.parametrize("name", NAMED)
def test_no_pair_ends_with_an_error(name):
    for behaviour in BEHAVIOURS.values():
        if behaviour.attacks and not issubclass(NAMED[name], behaviour.attacks):
            with pytest.raises(
                UsageError, match=f"is an attack on {', '.join(attacked_protocol_names(behaviour))}, not on {name}; "
            ):
                Experiment(name, faults=[Byzantine(0, behaviour)]).scenario()
            continue
        for seed in schedules(1):
            liar = random.Random(f"{seed}/{behaviour.name}").randrange(3)
            scenario, world = Experiment(name, faults=[Byzantine(liar, behaviour)]).scenario(), World()
            for round in seed, seed + 1:  # a liar may use in the second round what it has seen in the first
                kernel = create_kernel(Kernel, scenario, schedule(round, scenario.n, scenario.memories), round, world)
                kernel.run(EVENTS)
                kernel.close()
                wrong = check(observe(kernel))
                assert not (wrong and scenario.protocol.byzantine), (behaviour.name, liar, seed)


def test_garbage_that_looks_like_copies_of_too_few_registers():
    run = RunConfig(schedule="jitter", seed=11, rounds=3)
    result = Experiment("mixed-consensus", run=run, faults=[Byzantine(0, "garbage")]).run()
    assert result.promises == "mixed-consensus promises nothing if processes are Byzantine"


def test_the_manual_says_what_each_behaviour_is_for():
    rows = re.findall(
        r"^\| (any|`[^|]*`) \| (`.*`) \|$", (ROOT / "docs/laboratory/byzantine.md").read_text(), re.MULTILINE
    )
    told = {name: re.findall("`(.*?)`", whom) for whom, names in rows for name in re.findall("`(.*?)`", names)}
    assert told == {name: attacked_protocol_names(behaviour) for name, behaviour in BEHAVIOURS.items()}
