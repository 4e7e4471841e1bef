"""Machines that are cut off, stopped and lost: each with a network, processes and shared memory of its own."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.machines import hosts
from tests.machines.hosts import run
from tests.machines.storm import storm
from tests.schedules import schedules

FAULTS = 6

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]


@pytest.fixture
def machines() -> Iterator[None]:
    """Three of them."""
    with hosts.machines():
        yield


ROUNDS = """
import time
import ray
import rayrdma
from tests.machines.callers import make, on
from tests.machines.hosts import act, tell
from rayrdma import Crash, Experiment, Pause, RunConfig, ScalingConfig
from rayrdma.actors.coordinator import Coordinator

faults = [Pause(process=1, at=0, until=1)]
run = RunConfig("ray", rounds=1000)
scenario = Experiment("protected-memory-paxos", scaling=ScalingConfig(machines=3), run=run, faults=faults).scenario()
with Coordinator.start(scenario) as coordinator:
    instance = 0
    def decide(until):
        global instance
        while True:
            instance += 1
            began = time.monotonic()
            seen = coordinator.run_round(instance)
            assert seen.decisions and not (seen.undecided or seen.holdup), (seen.decisions, seen.undecided, seen.late)
            if until(seen):
                return time.monotonic() - began
    tell(["paused", decide(lambda seen: len(seen.decisions) == 3)])
    act("cut 2")
    tell(["cut", decide(lambda seen: 2 in seen.absent)])
    act("heal")
    tell(["healed", decide(lambda seen: len(seen.decisions) == 3)])
    ray.get(ray.remote(num_cpus=0)(make).options(**on(1)).remote())
    act("kill 1")
    tell(["lost", decide(lambda seen: 1 in seen.absent), coordinator.dead()])
    tell(["after", decide(lambda seen: len(seen.decisions) == 2)])
    began = time.monotonic()
    texts = rayrdma.get_actor("texts")
    ray.get(texts.append.remote("key", "word"))
    applied = texts.status().applied
    texts.stop(delete=True)
    tell(["object", time.monotonic() - began, applied])
"""


def test_rounds_go_on_whatever_becomes_of_another_machine() -> None:
    """These machines have IPv6 only; those of the other tests have IPv4."""
    with hosts.machines(NET="fd77::"):
        told = run("-c", ROUNDS)
    print(told)
    (_, paused), (_, cut), _, (_, lost, dead), (_, after), (_, ended, applied) = told
    assert paused > 0.5, "p1 stood still, on another machine"
    assert max(cut, lost) < 20, "Ray itself takes a minute to say that a machine is lost"
    assert dead == [[], []], "nobody has said so yet"
    assert after < 5
    assert ended < 30, "the object that was made there can be used, looked at and ended"
    assert applied


def test_a_replicated_object_goes_on_whatever_becomes_of_its_machines() -> None:
    """Each call is carried out once, none reads what is old, and nobody waits until Ray knows of a loss."""
    print(storm(FAULTS, schedules.first, stored=bool(schedules.first % 2)))


FULL = """
import os, shutil
import ray
from rayrdma import EnvironmentProblem
from rayrdma.system.ray_support.nodes import actor_names
from tests.leftovers import wait_for
from tests.machines.callers import make
from tests.machines.hosts import tell

ray.init(log_to_driver=False, logging_level="error")
with open("/dev/shm/full", "wb") as file:
    os.posix_fallocate(file.fileno(), 0, shutil.disk_usage("/dev/shm").free - 600_000)
try:
    make()
except EnvironmentProblem as error:
    tell([str(error)])
wait_for(lambda: not actor_names() and os.listdir("/dev/shm") == ["full"], "nothing to be left")
"""


@pytest.mark.usefixtures("machines")
def test_a_machine_without_room_is_named_in_one_line() -> None:
    ((said,),) = run("-c", FULL)
    assert said.startswith(f"'texts' has no room on {hosts.CLUSTER}-0: a memory needs ")
    assert "\n" not in said


SCALE = """
import time
import ray
from tests.machines.hosts import act, tell
from rayrdma.actors.shards import ShardActors
from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.studies.scale.run import ScaleConfig, run_scale

began = 0
def call(shards, method, *arguments, call=ShardActors.call):
    global began
    if (method, *arguments[:1]) == ("hear", 1) and not began:
        ray.wait(list(arguments[1:]), num_returns=3, fetch_local=False)
        act("kill 1")
        began = time.monotonic()
    return call(shards, method, *arguments)
ShardActors.call = call
graph = make_topology("random-regular", processes=20_000, degree=16)
result = run_scale(ScaleConfig(graph, coin="common"))
lost = sorted(machine.lost for machine in result.machines)
tell([time.monotonic() - began, result.verdict, result.survivors, result.lost, lost])
"""


@pytest.mark.usefixtures("machines")
def test_a_run_at_scale_goes_on_without_a_machine_whose_messages_nobody_has_read_yet() -> None:
    ((seconds, verdict, survivors, lost, by_machine),) = run("-c", SCALE)
    assert seconds < 40, "Ray itself takes a minute to say that a machine is lost"
    assert (verdict, survivors) == ("decided", 20_000 - lost)
    assert lost in (6666, 6667)
    assert by_machine == [0, 0, lost]


POOL = """
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
import ray
import rayrdma
from tests.framework.bank import Account
from tests.leftovers import wait_for
from tests.machines.callers import on
from tests.machines.hosts import act, tell

def longest(busy):
    waited = 0.0
    while busy():
        began, before = time.monotonic(), a.get()
        assert a.put(1) == before + 1
        waited = max(waited, time.monotonic() - began)
        time.sleep(0.01)
    return waited

ray.init(log_to_driver=False, logging_level="error")
make = ray.remote(num_cpus=0)(lambda: [Account.options(name=name).remote(5) for name in "abc"])
a, b, slow = ray.get(make.options(**on(1)).remote())
pool, go = rayrdma.get_actor(a.status().pool), Path(FOLDER) / "go"
wait_for(lambda: sum(map(bool, pool.status().replicas.values())) == 3, "all replicas")
with ThreadPoolExecutor() as threads:
    answer = threads.submit(slow.wait_for, go)
    waited = longest(lambda: ";" in pool.status().objects.moved.get("c", ";"))
    go.touch()
    tell([len(a.status().machines), waited, answer.result(), slow.status().moved])
money = a.get()
a.send(b, 1, after=0.5)
b.send(slow, 2, after=0.5)
before = wait_for(lambda: (status := pool.status()).whole and status, "the pool to be whole").may_lose
act("kill 1")
wait_for(lambda: (rayrdma.transaction(a.get, b.get), slow.get()) == ([money - 1, 4], 8), "both messages")
after = pool.status()
tell([rayrdma.Counter("new", pool="bank").add(), before, after.may_lose, after.whole])
"""


@pytest.mark.usefixtures("machines")
def test_a_pool_moves_a_bad_neighbour_and_goes_on_without_a_machine(tmp_path: Path) -> None:
    (spread, waited, answer, why), (made, *losses) = run("-c", POOL.replace("FOLDER", repr(str(tmp_path))))
    print(f"the neighbour waited {waited:.2f} s")
    assert (spread, answer, why, made) == (3, 6, "wait_for did not return within 2 s", 1)
    assert losses == [1, 0, False], "how many machines it may lose before and after, and whether it is whole then"
