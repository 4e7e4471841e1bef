"""A pooled actor's committed call returns its result, unless that call itself keeps killing the replicas."""

import os

import pytest

import rayrdma
from rayrdma.actors.objects.replica.markers import Strike, add_strike
from rayrdma.model.regions import ENCODE
from rayrdma.replication.pools.member_table import DRY_RUN_TIMEOUT_S, MemberTable
from tests.tally import Tally

Pooled = Tally.options(pool="pool")


def kill_executing_replicas(world, deaths):
    """Make the next processes that execute a committed call die during it."""
    original, remaining = MemberTable._account_for_command, iter(range(deaths))

    def account_or_die(*args):
        if next(remaining, None) is not None:
            os._exit(1)
        original(*args)

    world.linker.patch(MemberTable, "_account_for_command", account_or_die)


def test_a_committed_call_outlasts_two_deaths_of_every_replica(world):
    tally = Pooled.remote()
    kill_executing_replicas(world, 6)
    assert [tally.add(), tally.add()] == [1, 2]
    assert tally.status().pool


def test_a_committed_call_that_kills_every_replica_does_not_stop_the_pool(world):
    tally, neighbour = Pooled.remote(), rayrdma.Counter(pool="pool")
    original = MemberTable._account_for_command

    def account_or_die(table, member, *args):
        if member.record.watched:
            os._exit(1)
        original(table, member, *args)

    world.linker.patch(MemberTable, "_account_for_command", account_or_die)
    with pytest.raises(rayrdma.EnvironmentProblem, match="the call was executed, but"):
        tally.add()
    assert (neighbour.add(1), tally.add()) == (1, 2)


@pytest.mark.parametrize("seconds", [DRY_RUN_TIMEOUT_S, None], ids=["another dry run hung", "too slow"])
def test_a_committed_call_keeps_its_result_if_its_actor_has_become_a_suspect(world, seconds):
    tally, original = Pooled.remote(), MemberTable.call_member

    def call_suspect(table, record, *args):
        if seconds is None:
            table.markers.mark_suspect(record.origin, "a test")
        else:
            strike = Strike(record.origin, (record.origin, "add", seconds, 1), 2, "a test")
            add_strike(table.markers._directory, "strike-0", ENCODE(strike))
            table.markers.refresh_suspects()
        return original(table, record, *args)

    world.linker.patch(MemberTable, "call_member", call_suspect)
    assert [tally.add(), tally.add()] == [1, 2]
    assert tally.status().moved == "a test"
