"""Every feature of a handle survives a restore and a move. The features are in `handle_features`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.framework.caller.refs.ray_actors import stop_helper_actors
from rayrdma.framework.core.pools.pool_machine import LOCATE_MEMBER
from rayrdma.framework.directory.create import leave_pool
from rayrdma.framework.services import member_move
from rayrdma.testing.world.world import World
from tests.framework import handle_features
from tests.framework.handle_features import Scene, Tally
from tests.leftovers import wait_for


@pytest.fixture
def stored(clean_world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rayrdma.framework.caller.call_router.PROBE_AFTER_IDLE_S", 0)  # always idle
    rayrdma.init(storage_path=clean_world.disk.path)


def lose(name: str) -> None:
    """End all of an actor but its storage, in the order in which its manager does after the loss of a majority."""
    info = find_running_actor(name)
    stop_helper_actors(name)
    info.log_directory().remove()
    ray.kill(info.gateways.manager)


@pytest.mark.slow
@pytest.mark.world(modules=[handle_features])
@pytest.mark.usefixtures("stored")
@pytest.mark.parametrize(
    ("placement", "lost"), [("alone", True), ("pooled", True), ("moved", False), ("moved", True)], ids=str
)
def test_every_feature_survives_in_the_same_ray(placement: str, lost: bool) -> None:
    scene = Scene(placement)
    if placement == "moved":
        scene.move()
    if lost:
        for name in {scene.made.status().pool} if placement == "pooled" else {a._info.name for a in scene.actors}:
            lose(name)
    failed = scene.check()
    assert not failed, "\n".join(f"{name}\n{error}" for name, error in failed.items())


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(900)  # it starts two Rays and restores a dozen actors
def test_every_feature_survives_in_the_next_ray(private: tuple[str, Path], tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.framework.handle_features", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.usefixtures("stored")
def test_a_late_mover_does_not_stop_an_actor_that_was_lost_after_its_move(monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller and the pool's controller both move a member. The pool forgets it while the slower one is at work."""
    pooled = rayrdma.replicated(pool="pool")(Tally)
    tally, neighbour = (pooled.options(name=name).remote() for name in ("tally", "neighbour"))
    member, is_stored, caller = tally._info, member_move.is_stored, os.getpid()

    def overtaken(*args: object) -> object:
        if os.getpid() != caller:  # simulated processes share the patch
            return is_stored(*args)
        assert tally.add("key") == 1
        lose("tally")
        wait_for(lambda: member.pool.call(LOCATE_MEMBER, member.facts.origin) is False, "the pool to forget the member")
        return is_stored(*args)

    monkeypatch.setattr(member_move, "is_stored", overtaken)
    leave_pool(member, "a test")
    try:
        assert tally.add("key") == 2
    finally:
        tally.stop(delete=True)
        neighbour.stop(delete=True)


@pytest.mark.sampled
@pytest.mark.usefixtures("stored")
@pytest.mark.parametrize("pool_name", [None, "pool"])
def test_a_watch_warns_when_its_actor_is_stopped(pool_name: str | None, caplog: pytest.LogCaptureFixture) -> None:
    tally = rayrdma.replicated(pool=pool_name)(Tally).options(name="watched").remote()
    tally.count.on_change(lambda count: count > 1 or sys.exit("too few"), "key")
    tally.add("key")
    [failure] = wait_for(lambda: tally.status().failures, "the callback's failure")
    assert (failure.job, failure.cause) == (
        "on_change callback of watched.count",
        "SystemExit: too few",
    )
    tally.add("key")
    wait_for(lambda: not tally.status().failures, "the callback to succeed")
    tally.stop(delete=True)
    wait_for(lambda: "on_change of watched.count has ended: " in caplog.text, "the warning")
    with pytest.raises(ValueError, match="there is no replicated actor"):
        rayrdma.get_actor("watched")


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.usefixtures("on_ray")
def test_a_stopped_actor_leaves_no_connection_in_its_caller() -> None:
    def unix_sockets() -> set[str]:
        seqpacket = {line.split()[6] for line in Path("/proc/net/unix").read_text().splitlines() if " 0005 " in line}
        links = (os.path.realpath(path) for path in Path("/proc/self/fd").iterdir())
        return {inode for link in links if (inode := link.rpartition("socket:[")[2].rstrip("]")) in seqpacket}

    before = unix_sockets()
    tally = rayrdma.replicated(replicas=1)(Tally).remote()
    assert (tally.add("key"), ray.get(tally.add.remote("key"))) == (1, 2)
    tally.count.options(stale=True)("key")
    assert unix_sockets() - before
    tally.stop(delete=True)
    wait_for(lambda: not unix_sockets() - before, "the connections to be closed")
