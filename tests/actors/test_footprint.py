"""A live run that cannot fit is refused with a size that would, and one that outgrows its node has no verdict."""

import os
import re
import resource
import time
from pathlib import Path

import pytest
import ray

from rayrdma import Crash, Experiment, Pause, Protocol, RunConfig, ScalingConfig, make_topology
from rayrdma.actors import footprint, participant_actor
from rayrdma.actors.coordinator import Coordinator
from rayrdma.actors.participant_actor import Usage
from rayrdma.system.capacity import NotEnoughMemory


class Hoard(Protocol):
    name = "hoard"
    needs_memories = elects = False

    async def propose(self, value):
        if self.process.id == 1:
            self.hoard = b"x" * 200_000_000
            time.sleep(30)  # it does not yield
        self.process.decide("v0")


class Exhausted(Hoard):
    async def propose(self, value):
        if self.process.id == 1:
            self.hoard = b"x" * 200_000_000
            raise MemoryError


def require_ram(n, *free_mb, per_actor=None):
    topology = make_topology("ring", processes=n)
    scaling = ScalingConfig(topology=topology, processes_per_actor=per_actor)
    nodes = [{"NodeID": f"n{at}", "Resources": {"CPU": 2, "memory": mb << 20}} for at, mb in enumerate(free_mb)]
    footprint.require_ram(Experiment("mm-paxos-linear", scaling=scaling).scenario(), nodes)


@pytest.mark.parametrize(("local_mb", "per_actor"), [(300, None), (4000, 1)])
def test_a_refusal_advises_a_size_that_fits(monkeypatch, local_mb, per_actor):
    monkeypatch.setattr(footprint, "this_node_id", lambda: "n0")
    monkeypatch.setattr(footprint, "measure_usage", lambda pids: Usage(0, local_mb << 20))
    with pytest.raises(NotEnoughMemory, match=r"^10,000 processes would take about .* on node0, but only") as refusal:
        require_ram(10_000, 99_000, per_actor=per_actor)
    require_ram(int(re.search(r"--processes (\d+)", str(refusal.value))[1]), 99_000, per_actor=per_actor)


def test_each_node_must_hold_its_own_share(monkeypatch):
    monkeypatch.setattr(footprint, "this_node_id", lambda: "elsewhere")
    require_ram(10_000, 350, 300)
    with pytest.raises(NotEnoughMemory, match="on node1"):
        require_ram(10_000, 9000, 200)


def test_a_ulimit_caps_what_is_free(monkeypatch):
    size = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    caps = {resource.RLIMIT_AS: size + 10**8}
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (caps.get(kind, resource.RLIM_INFINITY),) * 2)
    assert participant_actor.measure_usage([os.getpid()]).free < 2 * 10**8


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("protocol", [Hoard, Exhausted])
def test_a_run_that_outgrows_its_node_has_no_verdict(protocol, on_ray, monkeypatch):
    def leave_little_free(host):
        participant_actor.bytes_available = lambda share: 20 << 20

    def rounds(coordinator):
        ray.get(coordinator._actor.__ray_call__.remote(leave_little_free))
        yield coordinator.run_round(1)

    monkeypatch.setattr(Coordinator, "rounds", rounds)
    due, late = Pause(1, 0, 0.001), Crash(process=2, at=3600)
    result = Experiment(protocol, run=RunConfig("ray"), faults=[due, late]).run()
    assert result.never_struck == [str(late)]
    assert (result.verdict, result.cause, result.losses) == ("unknown", "memory-limit", [])
    assert re.fullmatch(r"the run's actors had taken .* on node0, and left only 20.0 MiB free; use .*", result.reason)
