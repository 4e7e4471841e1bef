"""A replica whose state already differs survives an upgrade, and is repaired."""

import time

import pytest

import rayrdma
from rayrdma.framework.api import upgrade
from rayrdma.framework.replica import incarnation


class Notes:
    def __init__(self):
        self.items = []

    def add_process(self):
        self.items.append(incarnation.os.getpid())  # only the framework's modules see simulated process ids

    def get(self):
        return self.items


class NewNotes(Notes):
    def count(self):
        return len(self.items)


def test_an_actor_fails_over_after_an_upgrade_of_diverged_replicas(simulated_cluster, monkeypatch):
    notes, kernel = rayrdma.replicated(Notes).remote(), simulated_cluster._world.kernel
    simulated_cluster.advance(3)
    followers = [kernel.processes[replica.pid] for replica in notes.status().replicas.values() if not replica.leads]

    def diverge(*args):
        """Replace the dry run, so that no repair comes between this call and the upgrade."""
        for follower in followers:
            kernel.pause(follower)
        notes.add_process()

    monkeypatch.setattr(upgrade, "dry_run_on_gateways", diverge)
    notes.upgrade(NewNotes)
    for follower in followers:
        kernel.resume(follower)
    items = notes.get()
    for _ in range(2):  # the second leader was restarted, so it has replayed both the difference and the upgrade
        simulated_cluster.advance(3)
        simulated_cluster.kill_leader(notes)
        simulated_cluster.advance(3)
        assert (notes.get(), notes.count(), notes.status().whole) == (items, 1, True)


def test_an_upgrade_of_a_diverged_actor_names_the_remedy_at_once(simulated_cluster):
    notes = rayrdma.replicated(replicas=1)(Notes).remote()
    notes.add_process()
    simulated_cluster.kill_leader(notes)
    simulated_cluster.advance(10)
    started_at = time.monotonic()
    with pytest.raises(rayrdma.StateDiverged, match="accept_state"):
        notes.upgrade(NewNotes)
    assert time.monotonic() - started_at < 5
    rayrdma.accept_state(notes)
    notes.upgrade(NewNotes)
    assert notes.count() == 1
