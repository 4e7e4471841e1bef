"""The order of calls within a pool does not depend on the size of the caller's backlog."""

import rayrdma
from rayrdma.framework.caller.remote import handle_queue
from rayrdma.testing import SimulatedCluster


@rayrdma.replicated(pool="boxes")
class Box:
    size = 0

    def add(self, data):
        self.size += len(data)
        return self.size

    def size_of(self, other):
        return other.add(b"")


def test_a_call_through_a_neighbour_overtakes_no_large_call(monkeypatch):
    monkeypatch.setattr(handle_queue, "MAX_BACKLOG_BYTES", -1)
    with SimulatedCluster():
        box = Box.remote()
        neighbour = Box.remote()
        for _ in range(5):
            box.add.remote(bytes(140_000))
        assert neighbour.size_of(box) == 700_000
