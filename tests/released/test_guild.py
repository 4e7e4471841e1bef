"""Actors open although their stored code has names that new programs cannot use. `store_guild.py` made the calls."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import rayrdma
from rayrdma.cli import main

from .examples import unpack as unpack_archive
from .test_bakery import PHASES
from .test_depot import TIMEOUT_S, both_forms

pytestmark = pytest.mark.python311

Unpack = Callable[[str, str], Path]
LINE = ("transaction", True, True)
REPLACEMENTS = {
    "shares=": "pool=",
    "together": "transaction",
    "rayrdma.checks": "rayrdma.laboratory.checks",
    "rayrdma.faults": "rayrdma.laboratory.faults",
    "rayrdma.framework.core.machine": "rayrdma",
    "    def approve(": "    @rayrdma.by_state\n    def log_state(self): ...\n    def approve(",
}
"""The changelog's upgrade steps for `guild.py`, and a call that makes the leader copy the frames of its coroutines."""


@pytest.fixture
def new_guild(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    source = Path(__file__).with_name("guild.py").read_text()
    for old, new in REPLACEMENTS.items():
        source = source.replace(old, new)
    (tmp_path / "guild.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    yield import_module("guild")
    del sys.modules["guild"]


def check_waiting_payments(treasurer: Any) -> None:
    treasurer.approve()
    results = [rayrdma.call_result(treasurer, phase, timeout=TIMEOUT_S) for phase in PHASES]
    assert results == [("transaction", 110), ("transaction", 210)]


def check_guild(**options: Any) -> None:
    purse, treasurer, scribe = (rayrdma.get_actor(name, **options) for name in ("purse", "treasurer", "scribe"))
    assert (purse.add(0), purse.note()) == (10, ["p0@0", "p1@0", "p2@0"])
    assert scribe.write() == [LINE] * 3
    assert treasurer.found_branch() == [1, 2, ["p0@0"]]
    assert treasurer.ask_workers() == scribe.ask_workers() == ("transaction", "transaction")
    check_waiting_payments(treasurer)
    assert treasurer.pay(5) == [5, 10, 215]  # the steps that it gave up on have not run again


@both_forms
def test_modules_scripts_and_steps_keep_their_names(unpack: Unpack, form: str) -> None:
    unpack("8daa4824/guild", form)
    check_guild()
    assert not hasattr(rayrdma, "together")  # the caller is a new program


@pytest.mark.slow
def test_the_names_survive_this_versions_storage_and_backups(unpack: Unpack, simulated_cluster: Any) -> None:
    storage = unpack("8daa4824/guild", "storage")
    for name in "purse", "treasurer", "scribe":
        rayrdma.get_actor(name).status()
    simulated_cluster.restart()
    copy = storage.with_name("copy")
    for name in "rayrdma.pool.guild", "treasurer", "scribe":
        backup = storage.with_name(f"{name}.backup")
        assert main(["backup", name, str(backup), "--storage-path", str(storage)]) == 0
        backup.touch()  # the command line checks on the real disk that its argument exists
        assert main(["restore", str(backup), name, "--storage-path", str(copy)]) == 0
    for name in "purse", "treasurer", "scribe":
        rayrdma.get_actor(name).stop(delete=True)
    rayrdma.init(storage_path=copy)
    assert rayrdma.get_actor("purse").note() == ["p0@0", "p1@0", "p2@0"]
    assert rayrdma.get_actor("scribe").write() == [LINE] * 3
    assert rayrdma.get_actor("treasurer").found_branch() == [1, 2, ["p0@0"]]


@pytest.mark.slow
def test_workflows_that_outlive_an_upgrade_keep_their_names(
    unpack: Unpack, simulated_cluster: Any, new_guild: ModuleType
) -> None:
    unpack("8daa4824/guild", "storage")
    rayrdma.get_actor("purse")
    treasurer = rayrdma.get_actor("treasurer")
    treasurer.upgrade(new_guild.Treasurer, let_finish=True)
    treasurer.log_state()
    simulated_cluster.restart()
    check_waiting_payments(treasurer)


@pytest.mark.slow
@pytest.mark.live
def test_the_workers_of_ray_accept_the_names(on_ray: str, tmp_path: Path) -> None:
    unpack_archive("guild", tmp_path)
    check_guild(storage_path=tmp_path / "storage")
    for name in "treasurer", "scribe", "purse":
        rayrdma.get_actor(name).stop(delete=True)
