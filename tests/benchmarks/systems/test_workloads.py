"""Large arrays, steps and awaited calls are each measured beside a plain actor."""

import sys
from pathlib import Path

import pytest

from benchmarks.systems.arrays import arrays
from benchmarks.systems.steps import awaited_calls, missing_peers, peer_versions, steps, time_in_turns


@pytest.mark.live
@pytest.mark.slow
def test_large_arrays_are_measured_beside_a_plain_actor(on_ray: str) -> None:
    figures = arrays([1], rounds=1)
    assert [each.name.partition(": ")[2] for each in figures] == ["a write", "a read", "a write by ObjectRef"]
    assert all(each.ratio > 0 for each in figures)


@pytest.mark.live
@pytest.mark.slow
def test_awaited_steps_are_measured_beside_a_plain_actor_and_the_installed_peers(on_ray: str, tmp_path: Path) -> None:
    figures = steps(tmp_path, count=3, rounds=1)
    plain, stored, blocking, awaited, *peers = (each for each in figures if each.unit == "ms")
    assert figures[-1].name == "steps a second, 100 workflows at once: awaited @rayrdma.step on disk"
    assert plain.name == "an awaited step: a plain Ray actor"
    assert stored.name == "an awaited step: a replicated actor on disk"
    assert len(peers) == len(peer_versions())
    for each in stored, blocking, awaited, *peers:
        assert each.ratio == pytest.approx(each.p50 / plain.p50)


@pytest.mark.live
@pytest.mark.slow
def test_awaited_calls_are_measured_beside_two_plain_actors(on_ray: str) -> None:
    plain, replicated = awaited_calls(count=20, rounds=1)
    assert replicated.name == "awaited calls a second, 20 in flight: two replicated actors"
    assert replicated.ratio == pytest.approx(replicated.p50 / plain.p50)


def test_workflow_peers_that_are_not_installed_are_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setitem(sys.modules, "dbos", None)
    monkeypatch.setitem(sys.modules, "temporalio", None)
    assert missing_peers() == ["dbos", "temporalio", "temporal"]
    assert peer_versions() == {}


def test_a_workflow_that_skips_a_step_gets_no_figure() -> None:
    with pytest.raises(RuntimeError, match="lazy completed 2 of 3 steps"):
        time_in_turns({"lazy": lambda count: count - 1}, count=3, rounds=1)
