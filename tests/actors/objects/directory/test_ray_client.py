"""Programs outside of the cluster, which reach it by Ray Client."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
import ray

import rayrdma
from rayrdma.benchmarks.ports import free_port
from tests.actors.leftovers import wait_for

PROGRAM = """
import sys
import ray
if sys.argv[2] == "before":  # Ray replaces its functions when a client connects
    from rayrdma import Counter
ray.init(sys.argv[1], log_to_driver=False)
import rayrdma
print(rayrdma.Counter("outside").add())
"""


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.versions
def test_who_uses_ray_client_makes_objects_and_finds_those_of_others(on_ray: str) -> None:
    port = free_port()
    address = ray.get_runtime_context().gcs_address
    server = [sys.executable, "-m", "ray.util.client.server", f"--address={address}", "--host=127.0.0.1"]
    program = [sys.executable, "-c", PROGRAM, f"ray://127.0.0.1:{port}"]
    environment = {name: value for name, value in os.environ.items() if name != "RAY_ADDRESS"}
    with subprocess.Popen(
        [*server, f"--port={port}", "--mode=specific-server"], stderr=subprocess.PIPE, text=True
    ) as run:
        assert run.stderr is not None
        wait_for(lambda: "Starting Ray Client server" in run.stderr.readline(), "the server")
        told = [subprocess.check_output([*program, imported], env=environment) for imported in ("after", "before")]
        run.terminate()
    assert list(map(int, told)) == [1, 2]
    rayrdma.Counter("outside").stop()
