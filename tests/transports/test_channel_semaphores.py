"""The clean-up of the files that a channel leaves if one of its ends dies in the set-up."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from rayrdma.transports.ray_channel import unlink_orphaned_semaphores

CREATOR = """
import ctypes, os, sys
ctypes.CDLL(None).sem_open(sys.argv[1].encode(), os.O_CREAT, 0o600, 1)
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.live
def test_a_semaphore_is_unlinked_only_after_its_user_has_gone(monkeypatch):
    monkeypatch.setenv("RAY_RAYLET_PID", str(os.getpid()))
    name = f"hdr{os.getpid()}-1"
    file = Path(f"/dev/shm/sem.{name}")
    with subprocess.Popen([sys.executable, "-c", CREATOR, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as user:
        user.stdout.readline()
        unlink_orphaned_semaphores()
        assert file.exists()
    unlink_orphaned_semaphores()
    assert not file.exists()
