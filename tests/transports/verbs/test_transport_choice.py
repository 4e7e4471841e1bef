"""The choice of a transport, with a real server and connection test. Only Ray's calls are replaced by direct ones."""

from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest
import ray

from rayrdma.framework.hosting import transport_choice
from rayrdma.framework.hosting.verbs_host import VerbsHost
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.transports.verbs.server import VerbsMemory
from tests.transports.verbs.test_durable import REGIONS, N
from tests.transports.verbs.together import HERE

pytestmark = pytest.mark.verbs


@pytest.fixture
def memory_actors(monkeypatch):
    monkeypatch.setattr(ray, "get", list)
    monkeypatch.setattr(ray.util, "get_node_ip_address", lambda: HERE)
    monkeypatch.setattr(transport_choice, "addresses", lambda: {"node": HERE})
    with TemporaryDirectory(dir="/dev/shm") as directory:
        host = VerbsHost(LogDirectory(Path(directory).name), REGIONS, N)
        start = SimpleNamespace(remote=host.start)
        yield {"node": SimpleNamespace(start_verbs=start, test_verbs=SimpleNamespace(remote=host.test))}
        host._server.close()


def test_a_device_that_refuses_a_revoked_write_is_used(memory_actors):
    choice = transport_choice.choose_transport("verbs", memory_actors, 1)
    assert ([*choice.servers], choice.unfit) == (["node"], ""), choice.reason


def test_a_device_that_accepts_a_revoked_write_is_not_used(memory_actors, monkeypatch):
    monkeypatch.setattr(VerbsMemory, "_revoke", lambda memory, writing, part: setattr(writing, "allowed", False))
    choice = transport_choice.choose_transport("verbs", memory_actors, 1)
    assert (choice.servers, choice.unfit) == ({}, "node")
    assert choice.reason.endswith("the device has accepted a write after its permission was revoked")
