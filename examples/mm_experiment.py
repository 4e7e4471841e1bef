from rayrdma import Crash, Experiment, RunConfig, ScalingConfig, make_topology

result = Experiment(
    "hybrid-ben-or",
    inputs=[1, 0, 0, 0, 0, 0, 0, 0, 0, 1],
    scaling=ScalingConfig(topology=make_topology("petersen"), processes_per_actor=5),
    faults=[Crash(process=p) for p in range(1, 9)],
    run=RunConfig(engine="ray"),
).run()
print(f"{result.verdict}: {result.reason}")
print(f"survivors: {sorted(result.decisions)}, violations: {result.violations}")
