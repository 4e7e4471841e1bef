"""Skip a test if this host lacks what it needs. Each reason appears in the summary of ``make test``."""

from __future__ import annotations

import shutil
import subprocess

import pytest


def require_compiler() -> None:
    """Skip the test unless a C compiler is installed."""
    if shutil.which("cc") is None:
        pytest.skip("needs a C compiler (apt install gcc)")


def require_user_namespaces() -> None:
    """Skip the test unless it can mount a private /dev/shm. Containers and some distributions forbid that."""
    command = ["unshare", "--map-root-user", "--mount", "mount", "-t", "tmpfs", "tmpfs", "/dev/shm"]
    if shutil.which("unshare") is None or subprocess.run(command, capture_output=True).returncode:
        pytest.skip("needs unshare and user namespaces, to mount a small file system")
