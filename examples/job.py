"""Run an experiment as a Ray job. To submit it to a cluster that lacks rayrdma, run this in the project's root:

ray job submit --runtime-env clusters/manifests/runtime_env.yaml --working-dir examples -- python job.py

The script needs no job-specific code. It joins the cluster that it runs in and leaves it unchanged. Its output goes to
the job's log.
"""

from rayrdma import Experiment, RunConfig

result = Experiment(
    "protected-memory-paxos",
    ["red", "green", "blue"],
    run=RunConfig(engine="ray", rounds=20),
).run()
print(f"{result.verdict}: {result.reason}")
print(f"decisions {result.decisions}, {result.first_decision_delays} delays, transports {result.transports}")
raise SystemExit(result.exit_code)
