"""The earlier behaviours take the steps that release 0.4.0 took, so its replay files are reproduced."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from rayrdma import Byzantine, Experiment, RunConfig, replay
from rayrdma.laboratory.simulator.engine import create_kernel, make_schedule
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.model.trace import encode_trace

RECORDED = {
    "selective-silence": "8ed5d451aa15",
    "equivocate": "97bf8580dfe2",
    "replay": "eaa75a8253ed",
    "add-mutated": "a52c5bbbd3b0",
    "mutate": "ae0e566ee6e6",
    "flood": "8e689a2247f1",
    "equivocate-in-bits": "a0165f8b1d42",
}
"""What `digest` returned for each behaviour at commit 8423f0c3."""


def digest(behaviour: str) -> str:
    scenario = Experiment("hybrid-ben-or", faults=[Byzantine(0, behaviour)], run=RunConfig(seed=1)).scenario()
    kernel = create_kernel(Kernel, scenario, make_schedule(scenario, 0))
    kernel.run(1200)
    kernel.close()
    return hashlib.sha256(encode_trace(list(kernel.trace))).hexdigest()[:12]


@pytest.mark.parametrize("name", RECORDED)
def test_only_the_earlier_behaviour_leaves_swaps_alone(name):
    assert digest(f"{name}@0.4.0") == RECORDED[name] != digest(name)


@pytest.mark.parametrize("behaviour", ["equivocate", "equivocate@0.4.0", "mutate", "mutate@0.4.0"])
def test_a_replay_finds_the_meaning_of_a_name(behaviour, tmp_path):
    result = Experiment("hybrid-ben-or", faults=[Byzantine(0, behaviour)], run=RunConfig(storage=tmp_path)).run()
    file = Path(result.folder) / "replay.json"
    assert "@" not in file.read_text()
    assert replay(file).decisions == result.decisions
