"""Runs each crash bound of `rayrdma table` on a cluster of three nodes, with all its crashes at time 0."""

import ray

from rayrdma import Crash, Experiment, RunConfig, ScalingConfig
from rayrdma.laboratory.studies.claims.bounds import BOUNDS
from tests.machines.hosts import tell

CRASH_BOUNDS = [bound for bound in BOUNDS if not bound.byzantine and bound.expected != "violated"]


def run(bound):
    """Crash the first processes, which lead, and the last memories, which are on other nodes than the coordinator."""
    faults = [Crash(process=process) for process in range(bound.crashed_processes)]
    faults += [Crash(memory=bound.memories - 1 - number) for number in range(bound.crashed_memories)]
    scaling = ScalingConfig(bound.processes, bound.memories, machines=3)
    return Experiment(bound.protocol, scaling=scaling, run=RunConfig("ray", timeout=120), faults=faults).run()


if __name__ == "__main__":
    ray.init("auto", log_to_driver=False, logging_level="error")
    for bound in CRASH_BOUNDS:
        result = run(bound)
        tell([result.verdict, result.never_struck, result.losses])
