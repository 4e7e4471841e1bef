"""The quick part of the differential test."""

import pytest

from rayrdma.model.finishing import has_finished

from .compare import differences
from .generate import TWISTS


@pytest.mark.parametrize("twist", range(len(TWISTS)), ids=TWISTS)
def test_a_run_and_a_search_give_the_right_verdict(twist, tmp_path):
    assert [line for turn in range(10) for line in differences(turn * len(TWISTS) + twist, tmp_path)] == []


MUTANTS = {
    "receivers share a list": ("rayrdma.model.boundary.Copies.of", lambda copies, value: value),
    "a message skips its type": ("rayrdma.model.boundary.Boundary.message", lambda boundary, process, message: message),
    "a class attribute may change": ("rayrdma.model.shared_state.SharedState._check", lambda state: None),
    "a message has 64 KiB": ("rayrdma.model.boundary.MAX_MESSAGE_BYTES", 1 << 16),
    "a restarted process need not finish": (
        "rayrdma.laboratory.simulator.kernel.has_finished",
        lambda protocol, has_returned: protocol.process.restarts or has_finished(protocol, has_returned),
    ),
    "a round that goes on never ends": ("rayrdma.laboratory.checks.ending.ends_when_finished", lambda protocol: False),
    "every fault has struck": ("rayrdma.laboratory.simulator.effects.fault_had_effect", lambda *_: True),
    "the order of keys counts": ("rayrdma.model.consensus.same_value", lambda one, other: repr(one) == repr(other)),
    "links lose nothing": ("rayrdma.laboratory.link_model.LinkModel.send", lambda model, *message: message[3] + 1),
    "slots need not overlap": ("rayrdma.laboratory.checks.registry.uncompared_decisions", lambda observation: ""),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_an_engine_without_a_rule_is_caught(name, monkeypatch, tmp_path):
    monkeypatch.setattr(*MUTANTS[name])
    # The worker that repeats a run under another hash seed lacks the mutant, which must not be what gives it away.
    assert any("not deterministic" not in line for seed in range(100) for line in differences(seed, tmp_path))


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("twist", range(len(TWISTS)), ids=TWISTS)
def test_ray_gives_the_right_verdict(on_ray, twist, tmp_path):
    assert differences(twist, tmp_path, on_ray=True) == []
