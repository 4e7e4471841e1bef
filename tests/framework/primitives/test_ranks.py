"""Permissions of ranks, as those of their processes on all machines."""

from __future__ import annotations

from rayrdma.framework.primitives.ranks import Ranks
from rayrdma.model.permissions import Permission, exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import Region


def test_a_policy_is_asked_about_ranks() -> None:
    ranks = Ranks(count=3, machines=2)
    region = ranks.region(Region("lamp", 1, exclusive_writer(0, 3), legal_change=exclusive_write_to_caller))
    assert region.permission == Permission(read=(1, 2, 4, 5), readwrite=(0, 3))
    assert not region.one_writer  # but one for each machine, as far as memories can tell
    for process in (1, 4):
        assert ranks.rank_of(process) == 1
        for rank in range(3):
            wanted = ranks.permission(exclusive_writer(rank, 3))
            assert region.legal_change(process, "lamp", region.permission, wanted) == (rank == 1)
