"""Guests that are really booted: what they see, and what they leave behind."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cli.command import heed_interrupts
from tests.guest import run
from tests.guest.run import CHECKOUT
from tests.leftovers import wait_until_gone

pytestmark = pytest.mark.guests

LIMIT = 120.0
"""Seconds for what takes one or two."""


def test_a_guest_sees_this_machine_and_has_a_device(tmp_path: Path) -> None:
    theirs = tmp_path / "theirs"
    theirs.mkdir()
    vanishes = tmp_path / "vanishes"
    imports = "import os, sys, pyverbs.device, rayrdma.transports.shm"
    program = f"{imports}; print(sys.prefix, len(pyverbs.device.get_device_list()))"
    with run.boot(cpus=1, memory=1024, share=theirs) as guest:
        for command, printed in {
            "pwd; nproc; echo $HOME $RAYRDMA_GUEST": f"{CHECKOUT}\n1\n/root 1\n",
            f"python -c '{program}'": f"{sys.prefix} 1\n",
            f"echo written | tee {theirs}/file > {vanishes}; cat {vanishes}": "written\n",
            "ulimit -l; rdma link show rxe0/1 | grep -c ACTIVE; ls /tmp/ray /dev/shm": "unlimited\n1\n",
        }.items():
            status = guest.run(command, LIMIT)
            assert (guest.output().replace("/tmp/ray:\n", "").replace("/dev/shm:\n\n", ""), status) == (printed, 0)
    assert (theirs / "file").read_text() == "written\n"
    assert not vanishes.exists()


# What is left behind


@contextmanager
def runner(folder: Path, *options: str) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """A process that runs a command without an end in a guest, and the process group of the machine."""
    command = [sys.executable, "-m", "tests.guest", "run", "--memory", "512", *options, "echo up; sleep 100000"]
    with subprocess.Popen(
        command,
        cwd=CHECKOUT,
        env=os.environ | {"TMPDIR": str(folder)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        preexec_fn=heed_interrupts,
    ) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"up\n"
            (machine,) = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
            yield process, int(machine)
        finally:
            process.kill()


def group(leader: int) -> list[str]:
    """The processes of a machine, but those that are dead and not buried yet."""
    found = []
    for process in Path("/proc").glob("[0-9]*/stat"):
        try:
            state, _, of = process.read_text().rpartition(")")[2].split()[:3]
        except OSError:
            continue
        if int(of) == leader and state != "Z":
            found.append(f"{process.parent.name} {state}")
    return found


ENDS: dict[str, tuple[Callable[[subprocess.Popen[bytes]], None], int]] = {
    "Ctrl-C": (lambda process: process.send_signal(signal.SIGINT), 130),
    "a polite end": (lambda process: process.send_signal(signal.SIGTERM), 125),
    "kill -9": (lambda process: process.kill(), -9),
    "its time limit": (lambda process: None, 124),
}


@pytest.mark.parametrize("end", ENDS)
def test_nothing_outlives_its_runner(tmp_path: Path, end: str) -> None:
    act, expected = ENDS[end]
    with runner(tmp_path, *["--timeout", "10"] * (expected == 124)) as (process, machine):
        assert group(machine)
        act(process)
        assert process.wait(LIMIT) == expected
    wait_until_gone(lambda: group(machine))
    assert list(tmp_path.iterdir()) == []
