"""Workers that are forks differ where workers must, and there are workers without a server, too."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import ray

from rayrdma.system.ray_support import fork_server

pytestmark = pytest.mark.live


class Fork:
    def identity(self) -> tuple[int, str]:
        """Its server, and the next identifier that Ray makes up in it."""
        return os.getppid(), ray.WorkerID.from_random().hex()


@pytest.mark.versions
def test_forks_of_one_server_make_up_their_own_identifiers(on_ray: str) -> None:
    actors: list[Any] = [ray.remote(num_cpus=0)(Fork).remote() for _ in range(3)]
    servers, identifiers = zip(*ray.get([actor.identity.remote() for actor in actors]), strict=True)
    for actor in actors:
        ray.kill(actor)
    assert len(set(servers)) == 1
    assert len(list(Path(f"/proc/{servers[0]}/task").iterdir())) == 1, "a fork has one thread, whatever the others held"
    assert len(set(identifiers)) == 3


@pytest.mark.slow
def test_without_a_server_ray_s_own_program_is_run(tmp_path: Path) -> None:
    command = [sys.executable, "-S", fork_server.__file__, f"--temp-dir={tmp_path}", "--gcs-address=somewhere"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert re.search(r"default_worker.*: error: the following arguments are required: --cluster-id", done.stderr)
