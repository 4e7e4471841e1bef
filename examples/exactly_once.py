"""Count each piece of work once, even if Ray retries its task: python examples/exactly_once.py"""

import os
import signal

import ray

import rayrdma


@ray.remote(num_cpus=0, max_retries=-1)
def work(part, done, tries):
    done.add(once=part)
    if tries.add() <= 3:
        os.kill(os.getpid(), signal.SIGKILL)  # the part is already counted, but Ray will retry the task


ray.init(include_dashboard=False, log_to_driver=False, logging_level="error")
done, tries = rayrdma.Counter(), rayrdma.Counter()
ray.get([work.remote(part, done, tries) for part in range(10)])
print(f"{done.value()} parts are done, in {tries.value()} tries")
done.stop()
tries.stop()
