"""A replicated actor over verbs without a Ray cluster, which takes minutes to start in an emulated guest.

The memory hosts and the replicas are the ones that Ray actors run. Each is a forked process here.
"""

import os
import secrets
import threading
import time
from collections import Counter
from contextlib import ExitStack
from typing import NamedTuple

import cloudpickle
import ray

from rayrdma.framework.caller.sessions.blocking import LogClient, result
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.core.consensus.entries import LOG, Command, MemorySet
from rayrdma.framework.core.consensus.requests import discard_result
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.hosting import memory_actor
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.heartbeats import Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare
from rayrdma.framework.replica import election, memory_connections
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.transports.verbs import client, server  # noqa: F401 - imported once, instead of in each fork
from rayrdma.transports.verbs.lines import Port
from tests.leftovers import wait_for
from tests.transports.verbs.fleet import Fork

SECONDS = 120.0
MEMORIES = MemorySet(0, (0, 1, 2))
HEARTBEAT_INTERVAL_S = 0.3
"""An emulated processor could not keep up with the usual interval."""


class Tally:
    def __init__(self):
        self.count, self.kept = 0, b""

    def add(self, kept=b""):
        self.count, self.kept = self.count + 1, kept
        return self.count

    def get(self):
        return self.count


_CODE = bundle_class(Tally, {"add": False, "get": True}, Tally())
SPEC = ActorSpec(
    "Tally", _CODE.methods, cloudpickle.dumps(Tally()), 2, 3, shape_for(NO_LIMIT), ("a", "b"), code=_CODE, present=_CODE
)


class Host(memory_actor.LogMemoryHost):
    """A memory actor, with the few answers that it would get from Ray."""

    def __init__(self, directory, address, owner_pid, is_restart):
        memory_actor.was_restarted, memory_actor.raylet = lambda: is_restart, lambda: owner_pid
        memory_actor.this_node_id = ray.util.get_node_ip_address = lambda: address
        super().__init__(directory, SPEC.shape, SPEC.processes, (), "")


class Replica:
    """A replica, and what tests need to see of its inside."""

    def __init__(self, directory, priority):
        election.MULTI_NODE_HEARTBEAT_INTERVAL_S = HEARTBEAT_INTERVAL_S
        memory_connections.HEARTBEAT_SPIN_S = 0.02
        log_directory = LogDirectory(directory)
        self._supervisor = LocalReplica(
            log_directory, SPEC, log_directory.membership.claim_id, priority=priority
        )._supervisor

    @property
    def _connections(self):
        return self._supervisor.incarnation.memories.verbs.connections

    def leads(self):
        with self._supervisor.lock:
            leader = self._supervisor.incarnation.replica.leader
            return self._supervisor.is_leader and len(leader._current_memories) == len(MEMORIES.memories)

    def applied(self):
        return self._supervisor.incarnation.replica.state.applied

    def count_work_requests(self):
        """From now on, count the work requests that write to the log, by connection."""
        self._requests, post = Counter(), Port.post

        def counting(port, owner, post_on_line, requests):
            if owner in self._connections and post_on_line == owner.side(LOG).line.post:
                self._requests[self._connections.index(owner)] += len(requests)
            post(port, owner, post_on_line, requests)

        with self._supervisor.lock:
            Port.post, self._first_slot = counting, self.applied()

    def work_requests(self):
        """Return the slots and the work requests of each connection since counting began."""
        wait_for(self.leads, "all memories to acknowledge", SECONDS)
        with self._supervisor.lock:
            return self.applied() - self._first_slot, [*self._requests.values()]

    def time_commits(self):
        """From now on, time each slot from its proposal to its decision."""
        leader, self._commit_times = self._supervisor.incarnation.replica.leader, []
        begin_slot, advance, began = leader.begin_slot, leader.advance, [time.perf_counter()]
        leader.begin_slot = lambda *args: began.append(time.perf_counter()) or begin_slot(*args)
        leader.advance = lambda *args: self._commit_times.append(time.perf_counter() - began[-1]) or advance(*args)

    def commit_times(self):
        return self._commit_times

    def freeze(self):
        """Stop this leader's protocol and heartbeats, without its noticing."""
        self._supervisor.lock.acquire()
        self._supervisor.incarnation.omega._board.show = lambda count: None

    def write_as_if_leading(self):
        """Propose a call before anything else happens. Return how many writes each memory's device then rejects."""
        current, connections = self._supervisor.incarnation, self._connections
        before = [connection.refused for connection in connections]
        current.replica.submit(Command(1, 10**9, 0, "add", pack(())), discard_result)
        del current.omega._board.show
        self._supervisor.lock.release()
        current.socket.ring()
        wait_for(
            lambda: all(each.refused > old for each, old in zip(connections, before, strict=True)),
            "rejections",
            SECONDS,
        )
        return [each.refused - old for each, old in zip(connections, before, strict=True)]


class Call(NamedTuple):
    """A call of a `Tally`, with the times of its start and its end."""

    method: str
    start: float
    end: float
    value: int


class Node(ExitStack):
    """One node's directory, memory host, replicas and callers."""

    def __init__(self, address):
        super().__init__()
        self.address, self.directory = address, LogDirectory(f"rayrdma-{secrets.token_hex(8)}")
        self.callback(self.directory.remove)
        self.replicas, self.calls, self._threads, self._stopping = [], [], [], threading.Event()
        self.start_host(is_restart=False)

    def start_host(self, is_restart=True):
        self.host = Fork(Host, self.directory.path.name, self.address, os.getpid(), is_restart)
        self.callback(self.host.end)

    def share(self, host, memories, ids):
        verbs_server, problem = self.host.call("start_verbs")
        assert not problem
        return MachineShare(self.address, host, memories, ids, self.host.call("where")[1], verbs_server)

    def create_log(self, shares):
        self.host.call("take", shares)
        self.host.call("settle", MEMORIES)

    def host_whole_actor(self):
        self.create_log((self.share(0, (0, 1, 2), (0, SPEC.processes)),))
        for _ in range(SPEC.replicas):
            self.start_replica()
        assert self.caller()("add") == 1

    def start_replica(self, priority=Priority.HOSTED):
        self.replicas.append(replica := Fork(Replica, self.directory.path.name, priority))
        self.callback(replica.end)
        replica.call("applied")

    def leader(self):
        """Return the replica of this node that leads and has caught up all memories, once there is one."""
        return wait_for(lambda: next((each for each in self.replicas if each.call("leads")), None), "a leader", SECONDS)

    def caller(self):
        """Return a function that calls the actor, and records the call."""
        log = LogClient(LocalDialer(self.directory.reload()))

        def call(method, *args):
            start = time.monotonic()
            value = result((log.read if method == "get" else log.command)(method, pack(args), 5 * SECONDS))
            self.calls.append(Call(method, start, time.monotonic(), value))
            return value

        return call

    def start_load(self):
        def load(call, operations):
            while not self._stopping.wait(0.02):
                for operation in operations:
                    call(*operation)

        for operations in [("add",), ("get",)], [("add", bytes(3_000)), ("add",)]:
            self._threads.append(thread := threading.Thread(target=load, args=(self.caller(), operations), daemon=True))
            thread.start()

    def wait_for_progress(self, calls=10):
        wanted = len(self.calls) + calls
        wait_for(lambda: len(self.calls) >= wanted, "calls to complete", SECONDS)

    def stop_load(self):
        assert all(thread.is_alive() for thread in self._threads)
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        return self.calls

    def clock(self):
        return time.monotonic()


def check_linearizable(calls):
    """Check the complete history of a counter: no increment is lost or repeated, and values follow real time."""
    added = sorted(call.value for call in calls if call.method == "add")
    assert added == list(range(1, len(added) + 1))
    assert all(call.value <= len(added) for call in calls)
    # The values fix the order: each read follows the increment that returned its value.
    latest_start = -float("inf")
    for call in sorted(calls, key=lambda call: (call.value, call.method == "get", call.end)):
        assert call.end >= latest_start, f"{call} ended before a call began that it must follow"
        latest_start = max(latest_start, call.start)
