"""Folders in shared memory go with their owner, also on an old kernel, and after a container has ended."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from rayrdma.system.process import sweeper
from rayrdma.system.process.sweeper import OWNER, claim, create_swept_directory
from tests.leftovers import runs, wait_for, wait_until_gone
from tests.needs import require_user_namespaces

pytestmark = pytest.mark.live

# Makes a folder and owns it, until its input ends. With the number of an error, pidfd_open fails with that.
OWNS = """
import ctypes, os, pathlib, runpy, struct, sys
program, folder, error = sys.argv[1:]
if error:
    steps = [(0x20, 0, 0, 0), (0x15, 0, 1, 434), (0x06, 0, 0, 0x50000 | int(error)), (0x06, 0, 0, 0x7FFF0000)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    libc, word = ctypes.CDLL(None, use_errno=True), ctypes.c_ulong
    assert not libc.prctl(38, word(1), word(0), word(0), word(0))  # no new privileges, which seccomp asks for
    assert not libc.prctl(22, word(2), struct.pack("HP", len(steps), ctypes.addressof(code)))
    assert (libc.syscall(434, os.getpid(), 0), ctypes.get_errno()) == (-1, int(error))
runpy.run_path(program)["create_swept_directory"](pathlib.Path(folder), os.getpid())
print(flush=True)
sys.stdin.read()
"""


@contextlib.contextmanager
def owned(folder: Path, error: object = "", within: tuple[str, ...] = ()) -> Iterator[subprocess.Popen[bytes]]:
    command = [*within, sys.executable, "-S", "-c", OWNS, sweeper.__file__, str(folder), str(error)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        assert owner.stdout.readline()
        yield owner


def sweepers(folder: Path) -> list[int]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"{sweeper.DETACH}\0{sweeper.__file__}\0{folder}\0".encode() in (process / "cmdline").read_bytes():
                found.append(int(process.name))
    return found


def is_locked(folder: Path) -> bool:
    lock = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(lock)
    return False


def kill_sweeper(folder: Path) -> None:
    (pid,) = sweepers(folder)
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: not is_locked(folder), "the sweeper to end")


def left_after_another_claim(place: Path) -> set[str]:
    new = place / "new"
    new.mkdir(exist_ok=True)
    os.close(claim(new, os.getpid()))
    return {folder.name.removeprefix("rayrdma-") for folder in place.glob("rayrdma-*")}


@pytest.mark.parametrize("error", ["", errno.ENOSYS, errno.EPERM])
def test_a_folder_lasts_as_long_as_its_owner_whether_the_kernel_tells_of_its_end_or_not(
    tmp_path: Path, error: object
) -> None:
    folder = tmp_path / "rayrdma-one"
    with owned(folder, error) as owner:
        (pid,) = sweepers(folder)
        wait_for(lambda: not runs(pid) or "\nState:\tS" in Path(f"/proc/{pid}/status").read_text(), "it to wait")
        assert folder.exists()
        owner.kill()  # and nobody has waited for it yet
        wait_until_gone(lambda: list(tmp_path.iterdir()) or sweepers(folder))


def test_a_folder_is_abandoned_only_without_its_sweeper_its_owner_and_its_users(tmp_path: Path) -> None:
    folder = tmp_path / "rayrdma-one"
    (tmp_path / "rayrdma-of-an-older-release").mkdir()
    create_swept_directory(folder, os.getpid())
    here = (folder / OWNER).read_text()
    elsewhere = f"{os.getpid()} 1"  # in another container, or in the last one, a process had the same number
    (folder / OWNER).write_text(elsewhere)
    assert "one" in left_after_another_claim(tmp_path), "its sweeper lives"
    kill_sweeper(folder)
    with (folder / "0.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert "one" in left_after_another_claim(tmp_path), "a replica lives"
    (folder / OWNER).write_text(here)
    assert "one" in left_after_another_claim(tmp_path), "its owner lives"
    (folder / OWNER).write_text(elsewhere)
    assert left_after_another_claim(tmp_path) == {"of-an-older-release"}


@pytest.mark.machines
def test_what_a_container_left_is_removed_and_what_its_neighbour_uses_is_not(tmp_path: Path) -> None:
    """Each owner is process 1 of its container, and all other processes there are killed when it ends."""
    require_user_namespaces()
    container = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--mount-proc")
    with owned(tmp_path / "rayrdma-neighbour", within=container):
        with owned(tmp_path / "rayrdma-ended", within=container):
            pass
        assert (tmp_path / "rayrdma-ended").exists()
        with owned(tmp_path / "rayrdma-next", within=container):
            assert {folder.name for folder in tmp_path.iterdir()} == {"rayrdma-neighbour", "rayrdma-next"}
