"""An acknowledged upgrade is never skipped because its replay fails."""

import contextlib

import pytest

import rayrdma
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.testing import SimulatedCluster


def release(number):
    class Service:
        def version(self):
            return number

    return Service


@pytest.mark.parametrize("fault", ["failover", "restart"])
@pytest.mark.parametrize("options", [{"replicas": 1}, {"pool": "pool"}], ids=["stand-alone", "pooled"])
def test_an_upgrade_of_only_the_code_is_not_lost_if_its_replay_fails(monkeypatch, options, fault):
    def fail_once(*args, **kwargs):
        monkeypatch.setattr(ActorMachine, "_convert_state", convert)
        raise OSError("too many open files")

    convert = ActorMachine._convert_state
    with SimulatedCluster() as cluster:
        service = rayrdma.replicated(**options)(release(1)).options(name="service").remote()
        service.upgrade(rayrdma.replicated(release(2)))
        monkeypatch.setattr(ActorMachine, "_convert_state", fail_once)
        if fault == "failover":
            cluster.kill_leader(service)
        else:
            with contextlib.suppress(rayrdma.EnvironmentProblem):  # the next attempt succeeds
                cluster.restart()
        assert rayrdma.get_actor("service").version() == 2
