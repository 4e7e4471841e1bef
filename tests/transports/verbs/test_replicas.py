"""A replicated actor's log on a device: what a commit costs, and what it survives. `KILLS` sets the number of kills."""

import os
import random
import signal
import time

import pytest

from tests.transports.verbs.nodes import SPEC, Call, Node, check_linearizable

pytestmark = pytest.mark.verbs

KILLS = int(os.environ.get("RAYRDMA_KILLS", "3"))


@pytest.fixture(scope="module")
def node():
    with Node("127.0.0.1") as started:
        started.host_whole_actor()
        yield started


def test_a_commit_is_one_work_request_for_each_memory(node):
    call, leader = node.caller(), node.leader()
    call("add")
    leader.call("count_work_requests")
    for _ in range(30):
        call("add")
        node.leader()  # a memory that lags would get two slots in one operation
    slots, requests = leader.call("work_requests")
    assert slots >= 30
    assert requests == [slots] * 3


def test_commits_and_snapshots_continue_while_the_memory_host_is_stopped(node):
    call, count = node.caller(), SPEC.shape.ring + 20
    node.leader()
    before = call("add")
    os.kill(node.host.pid, signal.SIGSTOP)
    try:
        assert [call("add", bytes(2_000 * (turn % 50 == 0))) for turn in range(count)][-1] == before + count
    finally:
        os.kill(node.host.pid, signal.SIGCONT)


def test_the_log_survives_its_memory_host(node):
    call = node.caller()
    before = call("add", bytes(100_000))
    node.host.kill()
    node.start_host()
    assert call("add") == before + 1


def test_killed_leaders_lose_nothing_and_repeat_nothing(node):
    rng = random.Random(KILLS)
    node.start_load()
    for _ in range(KILLS):
        leader = node.leader()
        time.sleep(rng.uniform(0, 0.1))
        leader.kill()
        node.replicas.remove(leader)
        node.wait_for_progress()
        node.start_replica()
    calls = node.stop_load()
    node.caller()("get")
    check_linearizable(calls)


@pytest.mark.parametrize(
    "calls",
    [
        [Call("add", 0, 1, 1), Call("add", 2, 3, 1)],
        [Call("add", 0, 1, 2)],
        [Call("add", 0, 1, 1), Call("get", 2, 3, 0)],
        [Call("add", 0, 1, 2), Call("add", 2, 3, 1)],
    ],
    ids=["lost", "repeated", "stale read", "reordered"],
)
def test_the_check_rejects_a_wrong_history(calls):
    with pytest.raises(AssertionError):
        check_linearizable(calls)
