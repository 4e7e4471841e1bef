"""A leader that has not reproduced its state starts no call, because the arguments may be wrong."""

import os
import time

import pytest
import ray

import rayrdma
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import Office, create
from tests.framework.volatile import LIBRARY
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install


@ray.remote(num_cpus=0)
def report(office, text):
    ray.get(office.note.remote(text))
    time.sleep(5)
    return text


class Reporter:
    def start(self, office):
        self.text = os.environ[LIBRARY]
        self.result = report.remote(office, self.text)
        return self.text

    def get(self):
        return self.result


@pytest.mark.slow
def test_a_call_waits_until_the_state_is_accepted(monkeypatch):
    monkeypatch.setenv(LIBRARY, "original")
    with SimulatedCluster() as cluster:
        office = Office.remote()
        actor = create(Reporter, replicas=1, machines=1)
        actor.start(office)
        cluster.advance(1)
        monkeypatch.setenv(LIBRARY, "replayed")
        cluster.kill_leader(actor)
        cluster.advance(10)
        with pytest.raises(rayrdma.StateDiverged):
            actor.get()
        assert ray.get(office.noted.remote()) == ["original"]
        rayrdma.accept_state(actor)
        assert ray.get(actor.get(), timeout=30) == "replayed"
        assert ray.get(office.noted.remote()) == ["original", "replayed"]


def test_a_leader_that_starts_the_call_anyway_is_caught(monkeypatch):
    install(Mutant("eager", "", (("if self._has_diverged(due.sender):", "if False:"),)), monkeypatch)
    with pytest.raises(AssertionError, match="replayed"):
        test_a_call_waits_until_the_state_is_accepted(monkeypatch)
