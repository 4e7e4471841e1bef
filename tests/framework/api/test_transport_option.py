"""The transport option and its status on nodes without an RDMA device."""

import pytest

import rayrdma
from rayrdma.framework.hosting import status_collection
from rayrdma.framework.hosting.verbs_host import VerbsHost
from rayrdma.framework.spec.actor_spec import VerbsUnavailable
from rayrdma.framework.spec.status import Failure
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.world


class Box(list):
    pass


def test_verbs_is_refused_in_one_line():
    with SimulatedCluster(), pytest.raises(VerbsUnavailable, match=r'^[^\n]*or use transport="auto"$'):
        rayrdma.replicated(transport="verbs")(Box).remote()


def test_no_device_is_tried_by_default(monkeypatch):
    tried = []
    monkeypatch.setattr(VerbsHost, "start", lambda host: tried.append(host) or ("", "it has no device"))
    with SimulatedCluster(nodes=3):
        assert rayrdma.replicated()(Box).remote().status().transport == "tcp"
    assert not tried


def test_a_running_actor_with_another_transport_is_refused():
    with SimulatedCluster():
        named = rayrdma.replicated()(Box).options(name="box", get_if_exists=True)
        assert named.remote() == named.options(transport="tcp").remote()
        with pytest.raises(rayrdma.UsageError, match=r'already runs with transport="auto", not "verbs"; omit'):
            named.options(transport="verbs").remote()
        rayrdma.Group("group")
        with pytest.raises(rayrdma.UsageError, match=r'already runs with transport="auto", not "verbs"; omit'):
            rayrdma.Group("group", transport="verbs")


def test_a_broken_device_does_not_degrade_an_actor_that_does_not_use_it(monkeypatch):
    with SimulatedCluster() as cluster:
        box = rayrdma.replicated()(Box).remote()
        monkeypatch.setattr(
            status_collection, "collect_failures", lambda actors: (Failure("RDMA device", "it is down", 1, ""),)
        )
        cluster.advance(5)
        assert (box.status().whole, box.status().failures) == (True, ())
