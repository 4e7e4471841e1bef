"""A part of a global that only some replicas share with their instance is never changed by a replay (rule E8)."""

from contextlib import suppress

import pytest

import rayrdma
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.world
DEFAULTS = {"tags": []}
MEMOS = []


def add_tag(settings, tag):
    settings["tags"].append(tag)


class User:
    def __init__(self):
        self.settings = None

    def reset(self):
        self.settings = dict(DEFAULTS)

    def tag(self, tag):
        self.settings["tags"].append(tag)

    def tag_by_helper(self, tag):
        add_tag(self.settings, tag)

    def write_memo(self):
        MEMOS.append(1)

    @rayrdma.read
    def tags(self):
        return self.settings["tags"]


@pytest.mark.parametrize("method", ["tag", "tag_by_helper"])
@pytest.mark.parametrize("pool", [None, "users"])
def test_a_rollback_that_copies_the_part_does_not_let_replays_change_the_global(pool, method):
    with SimulatedCluster() as cluster:
        ada, bob = (rayrdma.replicated(User).options(name=name, pool=pool).remote() for name in ("ada", "bob"))
        ada.reset()
        bob.reset()
        with pytest.raises(rayrdma.UsageError, match="deepcopy"):
            getattr(ada, method)("refused")
        accepted = []
        for tag in range(3):
            with suppress(rayrdma.UsageError):  # a rollback that replays `reset` shares the list again
                getattr(ada, method)(tag)
                accepted.append(tag)
        ada.reset() if pool is None else None  # a replay that has changed the global would now differ
        expected = accepted * bool(pool), []
        cluster.kill_leader(ada)
        assert (ada.tags(), bob.tags()) == expected
        cluster.restart()
        assert (ada.tags(), bob.tags()) == expected


def test_nor_does_a_transaction_that_has_called_the_method_of_another_member_before():
    with SimulatedCluster() as cluster:
        ada, bob, eve = (rayrdma.replicated(User).options(name=name, pool="users").remote() for name in "abe")
        ada.reset()
        bob.reset()
        for user in bob, bob, ada:
            with suppress(rayrdma.UsageError):
                user.tag("first")
        rayrdma.transaction((bob.tag, "second"), (ada.tag, "secret"))
        cluster.kill_leader(ada)
        eve.reset()
        assert (ada.tags(), eve.tags()) == (["secret"], [])


class Short:
    def reset(s):
        s.settings = dict(DEFAULTS)

    def tag(s, tag):
        s.settings["tags"].append(tag)


def test_the_instance_may_have_another_name():
    with SimulatedCluster():
        (actor := rayrdma.replicated(Short).remote()).reset()
        with pytest.raises(rayrdma.UsageError, match="the global DEFAULTS"):
            actor.tag(1)


def test_memos_are_no_cache():
    with SimulatedCluster(), pytest.raises(rayrdma.UsageError, match="the global MEMOS"):
        rayrdma.replicated(User).remote().write_memo()
