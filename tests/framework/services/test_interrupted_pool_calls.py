"""A pooled actor's committed call returns its result, even if that call keeps killing the replicas."""

import math
import os

import pytest

import rayrdma
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.core.pools.member_calls import MemberCalls
from rayrdma.framework.core.pools.member_table import CALL_DEADLINE_S, MemberTable
from rayrdma.framework.node.markers import Strike, add_strike
from rayrdma.model.regions import ENCODE
from tests.tally import Tally

Pooled = Tally.options(pool="pool")


def kill_replicas_after_commit(world, replays):
    """Kill the leader between the commit of the next call and its response, and then up to ``replays`` followers.

    Return a list that gets an entry for each death.
    """
    apply, account, deaths = ReplicaState.apply, MemberTable._account_for_command, []

    def apply_or_die(state, slot, batch, data, *args):
        if state.uncommitted is not None and b"add@" in data and not deaths:
            deaths.append("leader")
            os._exit(1)
        return apply(state, slot, batch, data, *args)

    def account_or_die(table, member, *args):
        if table.execution.is_replay and member.record.watched and len(deaths) <= replays:
            deaths.append("follower")
            os._exit(1)
        account(table, member, *args)

    world.linker.patch(ReplicaState, "apply", apply_or_die)
    world.linker.patch(MemberTable, "_account_for_command", account_or_die)
    return deaths


def test_a_committed_call_outlasts_two_deaths_of_every_replica(world):
    tally = Pooled.remote()
    deaths = kill_replicas_after_commit(world, 6)
    assert [tally.add(), tally.add()] == [1, 2]
    assert len(deaths) == 7
    assert tally.status().pool


@pytest.mark.slow
def test_a_committed_call_that_kills_every_replica_does_not_stop_the_pool(world):
    tally, neighbour = Pooled.remote(), rayrdma.Counter(pool="pool")
    kill_replicas_after_commit(world, math.inf)
    assert tally.add() == 1, "the log has the leader's result"
    assert (neighbour.add(1), tally.add()) == (1, 2)
    assert tally.status().moved == "add crashed its process twice"


@pytest.mark.sampled
@pytest.mark.parametrize("seconds", [CALL_DEADLINE_S, None], ids=["another call hung", "too slow"])
def test_a_committed_call_keeps_its_result_if_its_actor_has_become_a_suspect(world, seconds):
    tally, original = Pooled.remote(), MemberCalls.call_member

    def call_suspect(table, record, *args):
        if seconds is None:
            table.markers.mark_suspect(record.origin, "a test")
        else:
            strike = Strike(record.origin, (record.origin, "add", seconds, 1), 2, "a test")
            add_strike(table.markers._directory, "strike-0", ENCODE(strike))
            table.markers.refresh_suspects()
        return original(table, record, *args)

    world.linker.patch(MemberCalls, "call_member", call_suspect)
    assert [tally.add(), tally.add()] == [1, 2]
    assert tally.status().moved == "a test"
