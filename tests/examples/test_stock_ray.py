"""The README's examples, a thousand processes and Ray Client on the Ray that ``ray start --head`` gives a user."""

import os
import sys
from pathlib import Path

import pytest

from tests import commands, heads
from tests.leftovers import wait_for
from tests.ports import free_port
from tests.readme import readme_sweep

pytestmark = [pytest.mark.live, pytest.mark.stock, pytest.mark.timeout(900)]

EXAMPLES = Path(__file__).parents[2] / "examples"
RAYS_NICE_INCREMENT = 15
MAX_NICE = 19
CLIENT_ATTEMPTS = 4
"""Ray's proxy sometimes loses the server that it forks for a client (ray-project/ray#63202). `CLIENT` then ends."""
CLIENT = """
import os, sys
import ray, rayrdma

try:
    connection = ray.init(sys.argv[1], log_to_driver=False)
except ConnectionAbortedError:
    sys.exit()

with connection:
    @rayrdma.replicated
    class Worker:
        @rayrdma.read
        def describe(self):
            return os.nice(0), os.path.basename(os.readlink(f"/proc/{os.getppid()}/exe"))

    worker = Worker.remote()
    print(*ray.get(worker.describe.remote()))
    worker.stop()
"""


def test_jobs_and_clients_work_with_rays_own_workers(authenticated):
    def run(*command):
        return commands.succeed(*command, cwd=authenticated, **os.environ)

    def submit(*arguments):
        options = "--address", f"http://127.0.0.1:{dashboard}", "--working-dir", EXAMPLES
        return run(heads.RAY, "job", "submit", *options, "--", sys.executable, *arguments)

    dashboard, agent, client = free_port(), free_port(), free_port()
    ports = f"--dashboard-port={dashboard}", f"--dashboard-agent-listen-port={agent}"
    with heads.head(authenticated, *ports, f"--ray-client-server-port={client}"):
        wait_for(lambda: heads.is_listening(agent), "the agent that runs jobs", heads.START_TIMEOUT_S)
        as_job = authenticated / "inventory.py"  # this cluster has one node, so its PIDs are safe to use
        as_job.write_text((EXAMPLES / as_job.name).read_text().replace('ray.init("local")', ""))
        assert "apples after the kill: 3" in submit(as_job)
        assert "sweep  40 runs, 40 of them new" in submit("-m", *readme_sweep(1), "--out", authenticated / "own")
        assert "decided: 400 of 1000 processes decided" in submit("thousand.py")
        outputs = (run(sys.executable, "-c", CLIENT, f"ray://127.0.0.1:{client}") for _ in range(CLIENT_ATTEMPTS))
        replica = next(filter(None, outputs), "")
    # This shows that the Ray was a stock one: the fork server would be the parent of its workers.
    assert replica.split() == [str(min(os.nice(0) + RAYS_NICE_INCREMENT, MAX_NICE)), "raylet"]
