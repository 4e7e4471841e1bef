"""Groups: one's own actors agree, whoever of them is killed."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
import ray

import rayrdma
from rayrdma.framework.primitives.group_registers import StoredGroup, log_backed_registers
from rayrdma.framework.primitives.ranks import Ranks
from rayrdma.model.errors import EnvironmentProblem, NoSuchRegister, UsageError
from rayrdma.protocols import FastAndRobust, PaxosTwoPhase, ProtectedMemoryPaxos
from rayrdma.testing.world.ray_handles import SimulatedActorClass
from rayrdma.testing.world.world import World
from tests.leftovers import wait_for

LAMP = rayrdma.Region("lamp", registers=2, of=str, permission=rayrdma.everyone(3), register_bytes=64)


@ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1)
class Trainer:
    def __init__(self, rank: int) -> None:
        self.me = rayrdma.Group("trainers", regions=[LAMP]).join(rank)
        self.leaders: list[int] = []
        self.me.on_leader_change(self.leaders.append)

    def pid(self) -> int:
        return os.getpid()

    def agree(self, name: str, value: Any) -> Any:
        return self.me.agree(name, value)

    def leader(self) -> tuple[int, list[int]]:
        return self.me.leader(), self.leaders

    def write(self, value: str) -> list[Any]:
        return [self.me.process.write(memory, "lamp", self.me.rank % 2, value) for memory in range(3)]

    def read(self, memory: int) -> Any:
        return self.me.process.read_region(memory, "lamp")

    def run(self, protocol: Any, value: Any, name: str) -> Any:
        return self.me.run(protocol, value, name)


@pytest.fixture
def trainers(request: pytest.FixtureRequest) -> Iterator[list[Any]]:
    if request.node.get_closest_marker("live"):
        request.getfixturevalue("on_ray")
        trainer_class = Trainer
    else:
        kernel = request.getfixturevalue("clean_world").kernel
        trainer_class = SimulatedActorClass(kernel, Trainer.__ray_actor_class__, {"lifetime": "detached"})
    group = rayrdma.Group("trainers", regions=[LAMP])
    trainers = [trainer_class.options(name=f"trainer-{rank}").remote(rank) for rank in range(3)]
    yield trainers
    group.stop(delete=True)
    for trainer in trainers:
        ray.kill(trainer)


@pytest.mark.live
def test_they_agree_whoever_is_killed(trainers: list[Any]) -> None:
    agreed = ray.get([trainer.agree.remote("best/1", {"from": rank}) for rank, trainer in enumerate(trainers)])
    assert agreed[0] == agreed[1] == agreed[2]
    assert agreed[0] in [{"from": rank} for rank in range(3)]
    assert (
        ray.get([trainer.write.remote(str(rank)) for rank, trainer in enumerate(trainers[:2])])
        == [[rayrdma.ACK] * 3] * 2
    )
    assert ray.get(trainers[2].read.remote(1)) == ("0", "1")

    leader = ray.get(trainers[1].leader.remote())[0]
    os.kill(ray.get(trainers[leader].pid.remote()), signal.SIGKILL)
    other = trainers[(leader + 1) % 3]
    assert ray.get(other.agree.remote("best/1", "late")) == agreed[0]
    assert ray.get(other.agree.remote("best/2", "next")) == "next"
    wait_for(lambda: leader not in ray.get(other.leader.remote())[1][-1:], "another leader")
    assert ray.get(trainers[leader].agree.remote("best/2", "back")) == "next"  # Ray started it again


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("protocol", [ProtectedMemoryPaxos, PaxosTwoPhase, FastAndRobust], ids=lambda each: each.name)
def test_they_run_any_protocol(trainers: list[Any], protocol: Any) -> None:
    proposed = ["a", "b", "c"]
    for name in ("first", "second"):
        decided = ray.get(
            [each.run.remote(protocol, value, name) for each, value in zip(trainers, proposed, strict=True)]
        )
        assert decided[0] in proposed
        assert decided == [decided[0]] * 3


@pytest.mark.slow
@pytest.mark.live
def test_who_comes_late_to_a_run_is_told_its_decision(trainers: list[Any]) -> None:
    decided = ray.get(
        [each.run.remote(PaxosTwoPhase, value, "late") for each, value in zip(trainers, "ab", strict=False)]
    )
    assert ray.get(trainers[2].run.remote(PaxosTwoPhase, "c", "late")) == decided[0] == decided[1]


def test_stored_registers_are_those_of_the_model() -> None:
    group = StoredGroup(2, (rayrdma.Region("lamp", registers=3, permission=rayrdma.everyone(2)),))
    first, second = (log_backed_registers(group, rank, Ranks(2, 1), group) for rank in (0, 1))  # type: ignore[arg-type]
    assert first.write(0, "lamp", 0, "on") is rayrdma.ACK
    assert first.write_range(0, "lamp", 1, ["a", "b"]) is rayrdma.ACK
    assert second.compare_and_swap(0, "lamp", 1, "a", "c") == "a"
    first.change_permission(0, "lamp", rayrdma.Permission(read=[1]))  # not legal there
    assert second.read_region(0, "lamp") == ("on", "c", "b")
    assert second.read_range(0, "lamp", 1, 2) == ("c", "b")
    assert (second.read(0, "lamp", 2), second.read(1, "lamp", 2)) == ("b", None)
    for wrong in partial(first.write_range, 0, "lamp", 2, "ab"), partial(first.read, 0, "bulb", 0):
        with pytest.raises(NoSuchRegister, match="there is no re"):
            wrong()


def test_what_can_not_be_is_said(trainers: list[Any]) -> None:
    ray.get([trainer.pid.remote() for trainer in trainers])
    group = rayrdma.Group("trainers", regions=[LAMP])
    with pytest.raises(
        UsageError, match=r"^there is no rank 3 in a group of 3 processes and 3 memories\. Use a rank from 0 to 2\.$"
    ):
        group.join(3)
    with pytest.raises(
        EnvironmentProblem, match=r"^process \d+ already has number 1 and is still alive; choose another number$"
    ):
        group.join(1)
    with pytest.raises(UsageError, match=r"'trainers' is the name of a group of 3 processes and 3 memories, not of a"):
        rayrdma.Group("trainers", processes=5)


def test_a_group_that_has_no_room_leaves_nothing_behind(clean_world: World) -> None:
    vast = rayrdma.Region("vast", registers=1_000, permission=rayrdma.everyone(3), register_bytes=1 << 40)
    with pytest.raises(
        rayrdma.EnvironmentProblem, match=r"^'vast' has no room on .*: a memory needs \d+ bytes in /dev/shm"
    ):
        rayrdma.Group("vast", regions=[vast])
    wait_for(lambda: not clean_world.host.list_shared_memory(), "what was made of it to go")


@pytest.mark.slow
@pytest.mark.live
def test_a_crashed_memory_stays_crashed_when_everybody_restarts(trainers: list[Any]) -> None:
    pids = ray.get([trainer.pid.remote() for trainer in trainers])
    agreed = ray.get(trainers[0].agree.remote("best", "first"))
    rayrdma.Group("trainers").crash_memory(0)
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    assert ray.get([trainer.agree.remote("best", "second") for trainer in trainers]) == [agreed] * 3
    assert ray.get(trainers[1].read.remote(1)) == (None, None)
    with pytest.raises(EnvironmentProblem, match="memory 0 has crashed"):
        ray.get(trainers[1].read.remote(0))
