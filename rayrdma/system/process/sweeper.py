"""Shared-memory directories that are removed when the processes that use them have exited.

Each directory has an owner process, and a sweeper process that removes the directory when the owner exits. When a
container stops, the sweeper is killed too, but /dev/shm may survive, as a Kubernetes ``emptyDir`` does. A process that
claims a directory therefore first removes its abandoned sibling directories.

PIDs cannot show which directories are abandoned: they are reused in the next container, and mean nothing in another
container of the same pod. File locks can, because the kernel releases them when their holders exit, and all containers
see them.

This file is also the sweeper's program, so it imports only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import select
import shutil
import subprocess
import sys
from pathlib import Path

OWNER = "owner"
"""The name of the file that records a directory's owner. A directory without it is still being created, or was created
by a release that took no lock.
"""
PIDFD_OPEN = 434
"""The number of the ``pidfd_open`` system call. Conda's Python has no `os.pidfd_open`."""
DETACH = "import posix, sys; sys.argv.pop(0); posix.fork() and posix._exit(0); exec(open(sys.argv[0], 'rb').read())"
"""Runs a program in a grandchild, because a Ray worker kills its children when it exits. It forks before any slow
import, so that the caller does not wait for those.
"""


def create_swept_directory(directory: Path, until: int) -> None:
    """Create a private directory that is removed when the process with the PID ``until`` exits."""
    directory.mkdir(mode=0o700)
    lock = claim(directory, until)
    try:
        subprocess.run(  # returns at once; the sweeper keeps running in the background and holds the lock
            [sys.executable, "-S", "-I", "-c", DETACH, __file__, str(directory), str(until)],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            pass_fds=[lock], start_new_session=True, check=True,
        )  # fmt: skip
    finally:
        os.close(lock)


def claim(directory: Path, owner: int) -> int:
    """Record the PID ``owner`` as the owner of a new directory, and remove abandoned sibling directories.

    Returns:
        A file descriptor that holds a lock on the directory. While any process has it open, the directory does not
        count as abandoned.
    """
    for other in directory.parent.glob("rayrdma-*"):
        # Skip a directory that is in use, has no owner, or is being removed by another process.
        with contextlib.suppress(OSError, ValueError):
            _remove_if_abandoned(other)
    lock = os.open(directory, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_SH)
    (directory / OWNER).write_text(f"{owner} {_start_time(owner)}")
    return lock


def _remove_if_abandoned(directory: Path) -> None:
    """Remove a directory of this user if its owner is dead and no process holds a lock on it.

    A directory can be in use even though its sweeper was killed. Its owner is then still alive, or its users hold a
    ``*.lock`` file in it.
    """
    if directory.lstat().st_uid != os.geteuid() or _owner_lives(directory):
        return
    with contextlib.ExitStack() as held:
        for path in directory, *directory.glob("*.lock"):
            lock = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
            held.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        shutil.rmtree(directory)


def _owner_lives(directory: Path) -> bool:
    """Return whether the directory's owner is alive and visible from this container."""
    owner, _, started = (directory / OWNER).read_text().partition(" ")
    return _start_time(int(owner)) == started != ""


def _start_time(pid: int) -> str:
    """Return a process's start time, which distinguishes it from earlier users of its PID, or "" if it has exited."""
    try:
        state, *fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return ""
    return "" if state in b"ZX" else fields[18].decode()


def _sweep(directory: Path, owner: int) -> None:
    """Wait for the owner to exit, then remove the directory. Return early if another process removes it."""
    started, ended = _start_time(owner), select.poll()
    # Linux before 5.3 lacks pidfd_open, and a container may forbid it. The loop then notices the owner's exit up to a
    # second late.
    if (descriptor := ctypes.CDLL(None).syscall(PIDFD_OPEN, owner, 0)) >= 0:
        ended.register(descriptor, select.POLLIN)
    while started and _start_time(owner) == started and directory.exists():
        ended.poll(1000)
    while directory.exists():  # retry, because a process that still uses the directory may add a file
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    _sweep(Path(sys.argv[1]), int(sys.argv[2]))
