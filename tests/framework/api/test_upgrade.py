"""Upgrades of a live object that can not be: nothing changes then, and one line says why."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
import ray

import rayrdma
from rayrdma.framework.directory.create import leave_pool
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.system.process import omega
from rayrdma.version import VERSION
from tests.framework.tally_versions import Counts, Pairs
from tests.heads import head


class Refusing(Pairs):
    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Pairs:
        raise KeyError("price")


class Looping(Pairs):
    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Pairs:
        while True:
            time.sleep(1)


class Different(Pairs):
    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Pairs:
        pairs = cls()
        pairs.upgrades = omega.os.getpid()  # the framework's `os` returns the simulated pid
        return pairs


class Ending(Pairs):
    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Pairs:
        os._exit(3)


class Asking(Pairs):
    @classmethod
    def migrate(cls, old: dict[str, Any]) -> Pairs:
        ray.remote(lambda: None).remote()
        return cls()


@pytest.mark.slow
def test_an_upgrade_that_can_not_be_changes_nothing(clean_world: Any) -> None:
    tally = rayrdma.replicated()(Counts).remote()
    try:
        assert tally.add("a") == 1
        with pytest.raises(KeyError, match="price"):
            tally.upgrade(Refusing)
        with pytest.raises(UsageError, match="an upgrade cannot send"):
            tally.upgrade(Asking)
        with pytest.raises(UsageError, match=r"upgrade\(\) takes the new version of the class, not 'Pairs'"):
            tally.upgrade("Pairs")  # type: ignore[arg-type]
        with pytest.raises(UsageError, match=r"object has no public method, so .* could no longer be called"):
            tally.upgrade(object)
        with pytest.raises(EnvironmentProblem, match=r"dry run failed on .*: it did not finish within 5 seconds"):
            tally.upgrade(Looping, timeout=5)
        with pytest.raises(EnvironmentProblem, match=r"dry run failed on .*: exit code 3"):
            tally.upgrade(Ending)
        with pytest.raises(UsageError, match="replicas converted the state differently"):
            tally.upgrade(Different)
        assert (tally.add("a"), tally.upgraded()) == (2, 0)
        tally.upgrade(Pairs)
        tally.upgrade(Pairs)  # it has that already
        assert (tally.add("a"), tally.upgraded()) == (3, 1)
    finally:
        tally.stop()


@pytest.mark.slow
@pytest.mark.parametrize("pool_name", [None, "tills"])
def test_a_captured_value_is_upgraded_and_a_waiting_timer_must_fit(clean_world: Any, pool_name: str | None) -> None:
    def with_fees(fees: dict[str, int]) -> Any:
        class Till:
            def fee(self) -> int:
                return fees["card"]

            def later(self) -> str:
                return rayrdma.send(self.fee, after=3600)

            def cancel(self, name: str) -> bool:
                return rayrdma.cancel(name)

        return Till

    class Strict:
        def fee(self, way: str) -> int:
            return 3

    till = rayrdma.replicated(pool=pool_name)(with_fees({"card": 1})).remote()
    try:
        assert till.fee() == 1
        till.upgrade(with_fees({"card": 2}))
        assert till.fee() == 2
        timer = till.later()
        with pytest.raises(UsageError, match=r"for Strict\.fee is still pending, .*'way'.* cancel it first$"):
            till.upgrade(Strict)
        assert till.cancel(timer)
        if pool_name is None:
            with till.join() as local:
                assert local.fee() == 2
        till.upgrade(Strict)
        assert till.fee("card") == 3
    finally:
        till.stop()


def test_an_actor_may_leave_its_pool_just_after_an_upgrade_has_located_it(clean_world: Any) -> None:
    """A pool and a stand-alone actor take different encodings of the new class."""
    tally = rayrdma.replicated(pool="tallies")(Counts).remote()
    router = tally._router

    def move_first(*args) -> bytes:
        del router.read_version
        leave_pool(router.ref, "a test")
        return router.read_version(*args)

    router.read_version = move_first
    try:
        tally.upgrade(Pairs)
        assert (tally.status().pool, tally.upgraded()) == ("", 1)
    finally:
        tally.stop()


class Renewing(Counts):
    def upgrade(self, name: str) -> str:
        return name


def test_a_class_may_have_a_method_of_that_name(clean_world: Any) -> None:
    tally = rayrdma.replicated()(Renewing).remote()
    try:
        assert tally.upgrade("a") == "a"
        rayrdma.Handle.upgrade(tally, Pairs)
        assert tally.upgraded() == 1
    finally:
        tally.stop()


JOB = """
import os, subprocess, sys, time
import ray, rayrdma
from rayrdma.version import VERSION

ray.init(log_to_driver=False, logging_level="error")


@rayrdma.replicated(replicas=2)
class Tally:
    def __init__(self):
        self.count = 0

    def add(self):
        self.count += 1
        return self.count

    @rayrdma.read
    def version(self):
        import rayrdma.version
        return rayrdma.version.VERSION


def processes(tally):
    return {replica and replica.pid for replica in tally.status().replicas.values()}


if VERSION != "99.0":
    tally = Tally.options(name="tally").remote()
    while not tally.status().whole:  # a replica that is still starting would import the new version
        time.sleep(0.05)
    before = processes(tally)
    print(VERSION, tally.add(), tally.version(), flush=True)
    input()
    subprocess.run([sys.executable, *sys.argv], check=True)
    print(VERSION, tally.add(), tally.version(), before & processes(tally))
    tally.stop()
else:
    tally = rayrdma.get_actor("tally")
    print(VERSION, tally.add(), tally.version())
    tally.upgrade()
    print(VERSION, tally.add(), tally.version(), flush=True)
"""


@pytest.mark.slow
@pytest.mark.live
def test_an_object_lives_on_when_rayrdma_itself_is_upgraded(
    authenticated: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One job keeps the old version; another one has the new one, and so have the object's processes, one by one."""
    package = shutil.copytree(Path(rayrdma.__file__).parent, tmp_path / "rayrdma")
    (tmp_path / "job.py").write_text(JOB)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    command = [sys.executable, "-B", "job.py"]
    with (
        head(authenticated) as address,
        subprocess.Popen(
            command, stdin=-1, stdout=-1, text=True, cwd=tmp_path, env=os.environ | {"RAY_ADDRESS": address}
        ) as job,
    ):
        assert job.stdout
        assert job.stdout.readline() == f"{VERSION} 1 {VERSION}\n"
        version = package / "version.py"
        version.write_text(version.read_text().replace(f'VERSION = "{VERSION}"', 'VERSION = "99.0"'))
        told, _ = job.communicate("\n")
    ours = re.sub(r"(\x1b\[[\d;]*m)*\(raylet\).*\n", "", told).splitlines()  # Ray may speak in the midst of a line
    assert ours == [f"99.0 2 {VERSION}", "99.0 3 99.0", f"{VERSION} 4 99.0 set()"]


@pytest.mark.sampled
@pytest.mark.parametrize("pool_name", [None, "tallies"])
def test_an_upgrade_does_not_silently_keep_another_limit(world: Any, pool_name: str | None) -> None:
    tally = rayrdma.replicated(state_bytes=100_000, pool=pool_name)(Counts).remote()
    larger = rayrdma.replicated(state_bytes=200_000)(Pairs)
    with pytest.raises(UsageError, match=r"^nothing was upgraded, .* another state_bytes .* Pairs\.__wrapped__"):
        tally.upgrade(larger)
    tally.upgrade(larger.__wrapped__)
    tally.upgrade(rayrdma.replicated(state_bytes=100_000)(Counts))
    assert tally.upgraded() == 2
