"""All processes that run an actor's methods have one PYTHONHASHSEED, for the actor's whole life."""

import os
import pickle
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import rayrdma
from rayrdma.framework.directory.create import leave_pool
from rayrdma.framework.hosting import creation
from rayrdma.framework.persistence import backups, pool_replay, replay
from rayrdma.framework.persistence.records import read_description
from rayrdma.framework.storage.paths import actor_path_of
from rayrdma.system.ray_support.hash_seed import VARIABLE
from tests.simulated import restart_cluster
from tests.tally import Tally

POOLED_OR_NOT = pytest.mark.parametrize("pool", [None, "pool"], ids=["stand-alone", "pooled"])


def seeds(world, name=""):
    """Return the seeds of the running Ray actors whose names start with `name`."""
    return {each.environ.get(VARIABLE) for actor, each in world.ray.actor_processes().items() if actor.startswith(name)}


def create(world, name="tally", **options):
    tally = Tally.options(name=name, storage_path=world.disk.path, **options).remote()
    assert tally.add() == 1
    time.sleep(1)
    return tally


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@POOLED_OR_NOT
def test_the_seed_survives_restarts_and_a_restore(world, pool):
    tally, replayed, start_replay = create(world, pool=pool), [], replay.start_replay
    (seed,) = seeds(world)
    assert seed.isdecimal()
    os.kill(tally.status().leader.pid, signal.SIGKILL)
    time.sleep(10)
    assert (tally.add(), seeds(world)) == (2, {seed})
    restart_cluster(world)
    world.linker.patch(
        pool_replay if pool else replay,
        "start_replay",
        lambda *args: replayed.append(os.environ[VARIABLE]) or start_replay(*args),
    )
    assert not any(each.trouble for each in backups.list_stored_actors(str(world.disk.path), check=True))
    assert Tally.options(name="tally", storage_path=world.disk.path, pool=pool, get_if_exists=True).remote().add() == 3
    time.sleep(1)
    assert seeds(world) == {seed}
    assert set(replayed) == {seed}
    create(world, "other")
    assert len(seeds(world, "other") - {seed, None}) == 1


def test_an_actor_takes_its_pool_s_seed_into_a_backup_and_out_of_the_pool(world):
    create(world, pool="pool")
    (seed,) = seeds(world)
    restart_cluster(world)
    assert backups._pooled_backup(str(world.disk.path), "tally", None).about.hash_seed == seed
    leave_pool(rayrdma.get_actor("tally", storage_path=world.disk.path)._info, "a test")
    time.sleep(1)
    assert seeds(world, "tally") == {seed}
    assert read_description(actor_path_of(str(world.disk.path), "tally")).hash_seed == seed


@pytest.mark.parametrize("where", ["driver", "cluster"])
def test_the_user_s_seed_is_used(world, where):
    os.environ[VARIABLE] = "0"
    if where == "cluster":
        restart_cluster(world)
        del os.environ[VARIABLE]
    create(world)
    assert seeds(world) == {"0"}


def test_an_actor_that_was_stored_without_a_seed_gets_one(world):
    with_environment = creation._with_environment
    world.linker.patch(creation, "_with_environment", lambda spec, is_new: spec)
    create(world)
    assert seeds(world) == {None}
    world.linker.patch(creation, "_with_environment", with_environment)
    restart_cluster(world)
    assert rayrdma.get_actor("tally", storage_path=world.disk.path).add() == 2
    time.sleep(1)
    assert len(seeds(world) - {None}) == len(seeds(world)) == 1


PROGRAM = """
import os, pickle, signal, sys
import ray, rayrdma
from rayrdma.system.ray_support.cluster import ray_session

@rayrdma.replicated(replicas=2)
class Hasher:
    @rayrdma.read
    def describe(self):
        return hash("key"), os.environ.get("OF_THE_JOB")

with ray_session():
    @ray.remote(num_cpus=0, runtime_env={"env_vars": {"OF_THE_JOB": "kept", "PYTHONHASHSEED": "random"}})
    def create(path):
        return Hasher.options(name="hasher", storage_path=path, get_if_exists=True).remote()

    hasher = ray.get(create.remote(sys.argv[1]))
    seen = [hasher.describe()]
    os.kill(hasher.status().leader.pid, signal.SIGKILL)
    seen.append(hasher.describe())
with open(sys.argv[2], "wb") as file:
    pickle.dump(seen, file)
"""


@pytest.mark.slow
@pytest.mark.live
def test_real_processes_agree_on_hashes_and_inherit_the_runtime_env(tmp_path):
    environment = {name: value for name, value in os.environ.items() if name not in (VARIABLE, "RAY_ADDRESS")}
    seen = []
    for _ in range(2):
        command = [sys.executable, "-c", PROGRAM, tmp_path / "storage", tmp_path / "seen"]
        subprocess.run(command, env=environment, cwd=Path(__file__).parents[3], check=True, timeout=200)
        seen += pickle.loads((tmp_path / "seen").read_bytes())
    assert seen == [(seen[0][0], "kept")] * 4
