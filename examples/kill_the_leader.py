"""Kill the leader in the middle of a round, and watch the others decide: python examples/kill_the_leader.py

Process 0 is the leader. It is killed with SIGKILL right after its second write, so its value may already be on a
majority of the memories although no other process knows. Its heartbeats stop and another process is elected. The new
leader revokes the old one's write permission, reads the memories, and must decide the old value if it finds it.
"""

from rayrdma import After, Crash, Experiment, RunConfig

result = Experiment(
    "protected-memory-paxos",
    ["red", "green", "blue"],
    run=RunConfig(engine="ray"),
    faults=[Crash(process=0, at=After("write", 2))],
).run()
print(f"{result.verdict}: {result.reason}")
print(f"survivors: {result.decisions}, the first after {result.first_decision_seconds * 1e3:.0f} ms")
