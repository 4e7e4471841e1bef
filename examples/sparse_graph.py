"""Crash tolerance on the Petersen graph: python examples/sparse_graph.py

Each of the ten processes shares memory with only three others. Messages alone tolerate 4 crashes, and Hybrid Ben-Or
tolerates any 8. After a ninth crash it blocks, but `mixed-consensus` still decides.
"""

from __future__ import annotations

from rayrdma import Crash, Experiment, ScalingConfig, make_topology

SCALING = ScalingConfig(topology=make_topology("petersen"))


def main() -> None:
    for protocol, crashed in (("hybrid-ben-or", 8), ("hybrid-ben-or", 9), ("mixed-consensus", 9)):
        faults = [Crash(process=process) for process in range(10 - crashed, 10)]
        result = Experiment(protocol, scaling=SCALING, faults=faults).run()
        print(f"{protocol}, {crashed} of 10 crashed: {result.verdict}: {result.reason}")


if __name__ == "__main__":
    main()
