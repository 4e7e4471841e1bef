"""Three machines on this one, each with a network, processes and shared memory of its own, and programs on them."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

MACHINES = str(Path(__file__).with_name("machines.sh"))
TOOLS = ("ip", "nft", "unshare", "nsenter")
CLUSTER = os.environ.get("CLUSTER", "rt") + os.environ.get("PYTEST_XDIST_WORKER", "")[2:]
"""Keeps the machines of several checkouts apart, and of tests that run side by side; at most six letters."""
ENVIRONMENT = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "CLUSTER": CLUSTER}
ENVIRONMENT["RAY_worker_niceness"] = "0"  # else workers stand still while another machine boots on the same cores
NOTICING = {"RAY_health_check_period_ms": "1000", "RAY_health_check_timeout_ms": "2000"}
"""For a Ray that says after a quarter of a minute that a machine is lost, not after a whole one."""
FAULTS = ("cut", "heal", "kill", "join", "exec")


def missing() -> str | None:
    """What it takes to make machines, if it is not here."""
    tools = "".join(f" and {tool}" for tool in TOOLS if shutil.which(tool, path=ENVIRONMENT["PATH"]) is None)
    return f"root{tools}" if tools or not _may_make_machines() else None


def _may_make_machines() -> bool:
    """Whether this user may make the namespaces of a machine. Any failure after that is one of the tests."""
    own = ["unshare", "--mount", "--pid", "--uts", "--fork", "mount", "-t", "proc", "proc", "/proc"]
    cut = ["unshare", "--net", "nft", "add", "table", "inet", "cut"]
    return not any(subprocess.run(command, env=ENVIRONMENT, capture_output=True).returncode for command in (own, cut))


@contextlib.contextmanager
def machines(**options: str) -> Iterator[None]:
    """Three of them, with a Ray that has these variables in its environment. Machine 0 is its head."""
    try:
        on_machines("up", "3", **options)
    except KeyboardInterrupt:  # after a failure, the script cleans up by itself
        on_machines("down")
        raise
    try:
        yield
    finally:
        on_machines("down")
    assert f"{CLUSTER}-" not in subprocess.run(["ip", "netns"], capture_output=True, text=True, check=True).stdout


def on_machines(*arguments: str, **options: str) -> None:
    """Have something done to them; `machines.sh` says what there is."""
    done = subprocess.run([MACHINES, *arguments], env=ENVIRONMENT | options, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def run(*arguments: str, machine: int = 0) -> list[Any]:
    """What a Python program on a machine told, while what it asked for was done."""
    told = []
    command = [MACHINES, "exec", str(machine), sys.executable, *arguments]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=ENVIRONMENT, stdin=pipe, stdout=pipe, text=True) as started:
        assert started.stdin is not None
        assert started.stdout is not None
        for line in started.stdout:
            if line.startswith(FAULTS):
                on_machines(*line.split())
                started.stdin.write("\n")
                started.stdin.flush()
            elif line.startswith(("[", "{")):
                told.append(json.loads(line))
    assert started.returncode == 0, told
    return told


def act(command: str) -> None:
    """For such a program: have something done to a machine."""
    print(command, flush=True)
    input()


def tell(what: Any) -> None:
    """For such a program: say what it saw."""
    print(json.dumps(what), flush=True)
