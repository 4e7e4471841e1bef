"""An actor that outlives the job that created it. Start a long-running Ray, then run this script several times:

export RAY_AUTH_MODE=token && ray get-auth-token --generate >/dev/null  # with Ray 2.52 or newer
ray start --head
python examples/jobs.py
"""

import ray

import rayrdma

ray.init("auto", log_to_driver=False, logging_level="error")
print(f"job {rayrdma.Counter('jobs').add()} of this cluster")
