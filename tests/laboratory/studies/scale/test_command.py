"""``rayrdma scale``, with all shards in this process."""

from __future__ import annotations

import re
from contextlib import nullcontext
from pathlib import Path

import pytest

from rayrdma.laboratory.simulator.batch.shard import Setting
from rayrdma.system import capacity
from tests.cli.command import Command
from tests.cli.conftest import rayrdma
from tests.laboratory.studies.scale.batch import Listening

__all__ = ["rayrdma"]

RUN = ["scale", "--topology", "random-regular", "--processes", "300", "--degree", "6", "--engine", "sim"]


def test_its_summary(rayrdma: Command) -> None:
    finished = rayrdma(*RUN, "--crash", "random", "--fraction", "0.6", "--coin", "common", "--seed", "2")
    assert finished.code == 0
    assert finished.output.startswith("hybrid-ben-or  decided\n")
    for line in (
        "topology    random-regular(n=300, degree=6, seed=2); 6 connections per NIC",
        "survivors   120 of 300 (40.0%); crashes at random",
        "run         common coin, an extension of the paper; asynchronous arrival; seed 2",
        "shards      1, engine sim",
        f"folder      {Path.cwd()}/runs/scale/",
    ):
        assert f"\n  {line}" in finished.output
    assert finished.errors.splitlines()[-1].endswith("120 of 120 decided")


def test_json_is_the_result_and_nothing_else(rayrdma: Command) -> None:
    finished = rayrdma(*RUN, "--inputs", "equal", "--json")
    assert finished.code == 0
    assert finished.errors == ""
    assert finished.json["verdict"] == "decided"
    assert finished.json["decided_own"] == 300
    assert finished.json["phase_seconds"]
    assert finished.json["versions"]["numpy"]


def test_a_blocked_run_says_why(rayrdma: Command) -> None:
    finished = rayrdma(*RUN, "--crash", "random", "--fraction", "0.97", "--json")
    assert finished.code == 2
    represented = finished.json["represented"]
    assert represented <= 150
    assert finished.json["verdict"] == "blocked"
    assert finished.json["reason"] == f"represented {represented} of 300, needs > 150"


def test_a_run_that_takes_too_many_rounds_is_given_up(rayrdma: Command) -> None:
    finished = rayrdma(*RUN, "--max-rounds", "3", "--coin", "local")
    assert finished.code == 2
    assert "no process decided in 3 rounds" in finished.output


USAGE = [  # what the command alone knows of, or else `test_scale` has it
    (["--crash", "random", "--fraction", "most"], ["Invalid value for '--fraction'"]),  # typer words the rest
    (["--crash", "everybody"], ["'everybody'", "none, random"]),
    (["--processes", "301", "--degree", "5"], ["301 processes of degree 5", "must be even"]),
    (["--processes", "0"], ["1 or more"]),
    (["--degree", "300"], ["the degree must be 0 to 299, not 300"]),
]


@pytest.mark.sampled
@pytest.mark.parametrize(("arguments", "named"), USAGE, ids=lambda each: " ".join(each))
def test_wrong_usage_is_one_line(rayrdma: Command, arguments: list[str], named: list[str]) -> None:
    finished = rayrdma(*RUN, *arguments)
    said = finished.said()
    assert finished.code == 64, said
    assert all(name in said for name in named), said


def test_what_does_not_fit_into_memory_is_refused_with_the_estimate(
    rayrdma: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    finished = rayrdma(*RUN, "--processes", "1000000000", "--degree", "16")
    assert finished.code == 64
    assert "1,000,000,000 processes" in finished.said()
    monkeypatch.setattr(capacity, "bytes_available", lambda: 100_000)
    finished = rayrdma(*RUN)
    assert finished.code == 64
    assert re.fullmatch(
        r"a run of 300 processes, 300 of them alive, would take about 15.* KiB, but only 97.7 KiB are free\n",
        finished.said(),
    )


def test_a_run_that_lacks_a_quorum_after_the_loss_of_a_shard_has_no_verdict(
    rayrdma: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    def losing(config, population):
        return nullcontext(Listening({0: 0}, Setting(config.seed, config.coin, config.arrival), population, 2))

    monkeypatch.setattr("rayrdma.laboratory.studies.scale.run._shards", losing)
    finished = rayrdma("scale", "--topology", "ring", "--processes", 20, "--json")
    assert (finished.code, finished.json["verdict"], finished.json["lost"]) == (2, "unknown", 10)


def test_an_option_that_mm_paxos_ignores_is_named(rayrdma: Command) -> None:
    options = "--protocol", "mm-paxos", "--topology", "ring", "--processes", 20, "--json"
    assert rayrdma("scale", *options).errors == ""
    assert (
        "mm-paxos has no --arrival and no --shards"
        in rayrdma("scale", *options, "--arrival", "synchronous", "--shards", 2).errors
    )
