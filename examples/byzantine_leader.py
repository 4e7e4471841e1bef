"""Catch a leader that equivocates through memory: python examples/byzantine_leader.py

Process 0 is the leader. It signs two values, and writes one to half of the memories and the other to the rest. With
plain shared memory, two followers could now decide differently. Cheap Quorum prevents that: a follower decides only
after it has seen that all processes copied the same value, and aborts with the value it holds if it times out.
Fast & Robust then continues with its backup protocol. Both values arrive there with the leader's signature, and all
correct processes decide the same one.
"""

from collections import Counter

from rayrdma import Byzantine, Experiment, RunConfig, ScalingConfig

SCHEDULES = 50

for protocol in ("cheap-quorum", "fast-and-robust"):
    outcomes: Counter[str] = Counter()
    for seed in range(SCHEDULES):
        result = Experiment(
            protocol,
            ["red", "green", "blue"],
            scaling=ScalingConfig(memories=5),
            run=RunConfig(schedule="adversary", seed=seed),
            faults=[Byzantine(process=0, behaviour="leader-splits")],
        ).run()
        assert not result.violations, result.violations
        values = set(result.decisions.values())
        assert len(values) <= 1, "two correct processes decided differently"
        if result.verdict == "decided":
            outcomes[f"p1 and p2 decided {values.pop()}"] += 1
        else:
            outcomes["a process aborted, and none disagreed"] += 1
    print(f"{protocol}:")
    for outcome, count in outcomes.most_common():
        print(f"  {outcome}: {count} of {SCHEDULES} schedules")
