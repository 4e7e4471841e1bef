"""A call to a plain actor does not succeed after the call of a later leader has overtaken it (rule O3)."""

import time

import pytest
import ray
from ray.exceptions import ActorUnavailableError

from rayrdma.framework.outside.handles import real_handle
from rayrdma.framework.replica import call_launcher
from rayrdma.framework.replica.election import HANDOVER_S
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import Office, Plain, create
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install, leader_of


class Clerk:
    def __init__(self, office):
        self.office = office
        self.calls = {}

    def send(self, text, seconds=0):
        self.calls[text] = self.office.note.remote(text, seconds)

    def block(self, text):
        self.send(text)
        ray.get(self.calls[text])
        return self.outcome("first")

    def outcome(self, text):
        try:
            return ray.get(self.calls[text], timeout=0)
        except ActorUnavailableError:
            return "unknown"


def run(method, pool=None):
    """Pause a leader just before it submits a call, and resume it a second after its successor has got another."""
    with SimulatedCluster() as cluster:
        kernel = cluster._world.kernel
        office = Office.remote()
        clerk = create(Clerk, office, pool=pool)
        cluster.advance(2)
        process, _ = leader_of(cluster)
        submit = call_launcher.submit

        def pause_and_submit(*args):
            real_handle(args[0].callee)  # the first attempt ends here, to ask the head
            cluster._world.linker.patch(call_launcher, "submit", submit)
            kernel.pause(process)
            time.sleep(0.001)
            return submit(*args)

        cluster._world.linker.patch(call_launcher, "submit", pause_and_submit)
        clerk.send("first")
        cluster.advance(1)
        kernel.call_later(1, lambda: kernel.resume(process))
        assert getattr(clerk, method)("second") == ("unknown" if method == "block" else None)
        cluster.advance(15)
        return ray.get(office.noted.remote()), clerk.outcome("first"), clerk.outcome("second")


@pytest.mark.sampled
@pytest.mark.parametrize(("method", "pool"), [("send", None), ("send", "pool"), ("block", None)])
def test_an_overtaken_call_does_not_report_success(method, pool):
    assert run(method, pool) == (["second", "first"], "unknown", 1)


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "outcome"), [(0.1, 1), (2, "unknown")])
def test_a_later_call_waits_briefly_for_a_leader_that_has_stepped_down(simulated_cluster, seconds, outcome):
    clerk = create(Clerk, Office.remote())
    simulated_cluster.advance(2)
    old_leader, _ = leader_of(simulated_cluster)
    clerk.send("first", HANDOVER_S + seconds)
    with clerk.join(leads=True) as joined:
        while leader_of(simulated_cluster)[0] is old_leader:
            simulated_cluster.advance(0.005)
        joined.send("second")
        simulated_cluster.advance(3)
    assert (clerk.outcome("first"), clerk.outcome("second")) == (outcome, 2)


def test_a_leader_that_ignores_the_earlier_calls_is_caught(monkeypatch):
    install(Mutant("overtaking", "", (("if call.method:  # tasks have no order", "if False:"),)), monkeypatch)
    assert run("send") == (["second", "first"], 2, 1)


@pytest.mark.slow
def test_a_neighbour_in_the_pool_starts_no_call_that_would_overtake(simulated_cluster):
    def kill_and_look_up(self):
        ray.kill(self.kept)
        ray.get_actor("office")  # this starts the kill at once

    def record_and_submit(launcher, key, call):
        if call.method == "note":
            unsettled.append(sum(each.method == "note" for _, each in launcher.settler.pending_calls()))
        return submit(launcher, key, call)

    office = Office.options(name="office").remote()
    clerk = create(Clerk, office, pool="pool")
    neighbour = create(Plain, Office.remote(), pool="pool")
    clerk.send("first", 3)
    simulated_cluster.advance(1)
    unsettled = []
    submit = call_launcher.CallLauncher.submit
    simulated_cluster._world.linker.patch(call_launcher.CallLauncher, "submit", record_and_submit)
    simulated_cluster.kill_leader(clerk)
    clerk.send("second")
    neighbour.run(kill_and_look_up)
    simulated_cluster.advance(15)
    assert unsettled == [1], "the second call has started while the first could still report success"
    assert (clerk.outcome("first"), clerk.outcome("second")) == ("unknown", 2)
