"""A parameter server that survives the death of its process: python examples/parameter_store.py

Three replicas hold the parameters. The leader is killed with SIGKILL while a hundred steps are in flight. Each step is
applied exactly once.
"""

import os
import signal

import numpy as np
import ray

import rayrdma


@rayrdma.replicated(replicas=3)
class ParameterStore:
    def __init__(self, size):
        self.weights = np.zeros(size)
        self.steps = 0

    def push(self, gradient):
        self.weights -= 0.01 * gradient
        self.steps += 1
        return self.steps

    @rayrdma.read
    def pull(self):
        return self.weights


# Never join a cluster: a PID from another node would name a stranger here.
ray.init("local", include_dashboard=False, log_to_driver=False, logging_level="error")
store = ParameterStore.options(name="parameters").remote(1000)
steps = [store.push.remote(np.ones(1000)) for _ in range(100)]
os.kill(store.status().leader.pid, signal.SIGKILL)
print(f"the leader was killed; the last of 100 steps is number {ray.get(steps)[-1]}")

same = rayrdma.get_actor("parameters")  # any job on the cluster can look the actor up by name
print(f"each weight is {same.pull().mean():.2f}")
store.stop(delete=True)
