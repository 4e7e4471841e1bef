"""Calls of some callers at once, and what a kill leaves of them."""

from __future__ import annotations

import asyncio
import io
import os
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import chain, count
from pathlib import Path

import pytest
from msgspec.structs import replace
from rich.console import Console

from benchmarks.systems import __main__ as script
from benchmarks.systems import call_actors, calls
from benchmarks.systems.call_actors import Contender, actor_contenders
from benchmarks.systems.calls import measure_kill, time_calls
from benchmarks.systems.servers import fields, message, read_number, servers
from benchmarks.systems.sqlite import sqlite
from rayrdma.laboratory.bench.figures import Bench, Figure


@pytest.fixture
def runner(monkeypatch: pytest.MonkeyPatch) -> Iterator[asyncio.Runner]:
    monkeypatch.setattr(calls, "BEFORE_KILL_S", 0.05)
    monkeypatch.setattr(calls, "AFTER_KILL_S", 0.05)
    monkeypatch.setattr(calls, "BURSTS_PER_CONTENDER", 1)
    monkeypatch.setattr(call_actors, "CONCURRENT_CALLS", 20)
    with asyncio.Runner() as runner:
        yield runner


class Fragile:
    """A counter in this process, which a kill sets back by so many calls."""

    def __init__(self, forgets: int) -> None:
        self.value, self._forgets, self._killed = 1_000, forgets, False

    def add(self) -> int:
        self.value += 1
        if self._killed:
            self._killed, self.value = False, self.value - self._forgets
            raise ConnectionError
        return self.value

    def get(self) -> int:
        return self.value

    def kill(self) -> None:
        self._killed = True


def test_throughput_counts_the_calls_that_were_made(runner: asyncio.Runner) -> None:
    server, callers = threading.Lock(), set[int]()

    def serve() -> None:
        with server:
            callers.add(threading.get_ident())
            time.sleep(0.001)

    (measured,) = calls.measure_alternately("a call", {"serial": serve}, runner, 50, 0.001)
    assert len(callers) == 50
    assert 0 < measured.a_second <= 1000


@pytest.mark.parametrize(("forgets", "lost"), [(0, 0), (1, 0), (2, 1), (1_000, 999)])
def test_lost_are_answered_calls_alone(runner: asyncio.Runner, forgets: int, lost: int) -> None:
    counter = Fragile(forgets)
    gone, wait = measure_kill(Contender("a counter", counter.add, counter.get, counter.kill), runner)
    assert (gone.name, gone.p50) == ("answered calls lost by kill -9: a counter", lost)
    assert gone.bare_p50 is not None
    assert gone.bare_p50 > 1_000
    assert wait.p50 > 0


def test_a_lost_call_whose_response_arrives_after_the_kill_counts_in_the_total(runner: asyncio.Runner) -> None:
    killed, values = threading.Event(), chain([1_001], count(1))

    def add() -> int:
        killed.wait()
        time.sleep(0.05)
        return next(values)

    lost, _ = measure_kill(Contender("a counter", add, lambda: 1_000, killed.set), runner)
    assert (lost.p50, lost.bare_p50) == (1_001, 1_001)


@pytest.mark.slow
@pytest.mark.live
def test_actors_are_called_in_each_way_and_only_the_plain_one_loses_calls(
    on_ray: str, runner: asyncio.Runner, tmp_path: Path
) -> None:
    with actor_contenders(tmp_path) as actors:
        figures = time_calls(actors, runner, callers=(1, 3), seconds=0.01)
        lost = [measure_kill(each, runner)[0] for each in actors]
    names = [each.name for each in actors]
    expected = [
        f"{what}, {who}: {name}" for who in ("1 caller", "3 callers") for what in ("a call", "a read") for name in names
    ]
    expected += [f"{calls.CONCURRENT_CALLS} calls at once: {each.name}" for each in actors if each.add_many]
    assert [each.name for each in figures] == expected
    assert all(each.p50 > 0 and each.a_second for each in figures)
    assert {each.bare for each in figures} == {None, names[0]}
    assert [each.p50 > 0 for each in lost] == ["plain" in name for name in names]


def test_sqlite_has_each_call_in_its_file(tmp_path: Path) -> None:
    with sqlite(tmp_path) as counter:
        assert [counter.add(), counter.add(), counter.get()] == [1, 2, 2]
        with closing(sqlite3.connect(tmp_path / "counter")) as other:
            assert [*other.execute("SELECT value FROM counter"), *other.execute("PRAGMA journal_mode")] == [
                (2,),
                ("wal",),
            ]


def test_servers_that_are_not_installed_are_not_measured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with servers(tmp_path) as found:
        assert found == []


def test_answers_of_redis_are_numbers() -> None:
    said = io.BytesIO(b":7\r\n$2\r\n12\r\n$-1\r\n+OK\r\n-LOADING the dataset\r\n")
    assert [read_number(said) for _ in range(4)] == [7, 12, 0, 0]
    with pytest.raises(ValueError, match="LOADING"):
        read_number(said)


def test_what_etcd_is_told_and_says_is_protobuf() -> None:
    assert fields(message("counter", "12")) == {1: b"counter", 2: b"12"}


def test_what_belongs_together_is_in_one_table() -> None:
    one, other = Figure("a call: x", 1.0, 2.0, "us", a_second=3.0), Figure("lost: x", 4.0, None, "")
    console = Console(file=io.StringIO(), width=100)
    script.show_tables(console, Bench([one, other, replace(one, name="a call: y")], {"ray": "2"}))
    assert isinstance(console.file, io.StringIO)
    lines = [line.split() for line in console.file.getvalue().splitlines()]
    assert [line[:4] for line in lines if line] == [
        ["a", "call", "p50", "p99"], [*lines[1]], ["x", "1.00", "2.00", "us"], ["y", "1.00", "2.00", "us"],
        ["lost", "p50", "p99", "against"], [*lines[6]], ["x", "4.00"], ["ray", "2"],
    ]  # fmt: skip


def test_the_comparison_kills_by_pid_and_so_joins_no_cluster(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    monkeypatch.setattr(script, "compare", lambda progress: {"address": os.environ.get("RAY_ADDRESS")})
    script.main(["--json"])
    assert capsys.readouterr().out == '{"address":null}\n'
