"""A manager restarts with a large first state after the job that created the actor has ended."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest
from ray.experimental.internal_kv import _internal_kv_list

import rayrdma
from rayrdma.system.ray_support.nodes import NAMESPACE
from tests.leftovers import wait_for

STATE_BYTES = 68 << 20
CREATES = f"""
import ray, rayrdma

class Blob:
    def __init__(self):
        self.data = b"ab cd." * ({STATE_BYTES} // 6)

    def size(self):
        return len(self.data)

ray.init(log_to_driver=False, logging_level="error")
rayrdma.replicated(replicas=1)(Blob).options(name="blob").remote()
"""


@pytest.mark.slow
@pytest.mark.live
def test_a_manager_restarts_with_a_large_first_state_after_its_job_has_ended(on_ray: str) -> None:
    subprocess.run([sys.executable, "-c", CREATES], check=True, capture_output=True)
    blob = rayrdma.get_actor("blob")
    birth = blob._info.spec.birth
    try:
        before = wait_for(lambda: blob.status().leader, "a leader").pid
        os.kill(before, signal.SIGKILL)
        wait_for(lambda: (leader := blob.status().leader) and leader.pid != before, "the manager to restart")
        assert blob.size() == STATE_BYTES // 6 * 6
        assert _internal_kv_list(birth, namespace=NAMESPACE)
    finally:
        blob.stop()
    assert not _internal_kv_list(birth, namespace=NAMESPACE)
