"""A PostgreSQL server on loopback."""

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile

import pytest


@contextlib.contextmanager
def postgresql():
    """Yield the address of an empty database."""
    if shutil.which("pg_ctl") is None:
        pytest.skip("needs PostgreSQL (make test-tools)")
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    # PostgreSQL refuses to run as root, and another user may be unable to read the checkout.
    as_user = ["unshare", "--map-user=1000"] if os.geteuid() == 0 else []
    with tempfile.TemporaryDirectory() as folder:

        def control(*arguments):
            subprocess.run([*as_user, "pg_ctl", "-D", f"{folder}/data", *arguments], check=True)

        control("initdb", "-o", "--username test --auth trust --no-sync")
        control("start", "-l", f"{folder}/log", "-o", f"-h 127.0.0.1 -p {port} -k {folder}")
        try:
            yield f"postgresql://test@127.0.0.1:{port}/postgres"
        finally:
            control("stop", "-m", "immediate")
