"""Time an actor's commit beside bare RDMA writes, in a guest: python -m benchmarks.commit_time"""

from statistics import median

from rayrdma.laboratory.bench.verbs import _verbs_fixture, decisions
from tests.transports.verbs.nodes import Node

if __name__ == "__main__":
    with _verbs_fixture() as fixture:
        bare, _ = decisions(fixture)
    with Node("127.0.0.1") as node:
        node.host_whole_actor()
        call, leader = node.caller(), node.leader()
        leader.call("time_commits")
        for _ in range(1000):
            call("add")
        commit_us = median(leader.call("commit_times")) * 1e6
        print(f"a commit: {commit_us:.0f} us; a {bare.name}: {bare.p50:.0f} us; ratio {commit_us / bare.p50:.2f}")
