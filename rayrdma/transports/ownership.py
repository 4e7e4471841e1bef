"""Checks that a file, a directory or a Unix socket belongs to a trusted user.

Every local user can create files in /dev/shm. After an actor's directory has been removed, another user can create one
with the same name, and whatever a process reads there may be unpickled. A process therefore trusts only its own user,
root, and the users passed to `trust_user`.

A directory can be replaced right after it was checked, so files and sockets are checked again once they are open.
"""

from __future__ import annotations

import errno
import os
import socket
import stat
import struct
from pathlib import Path

from rayrdma.model.errors import EnvironmentProblem

_CREDENTIALS = struct.Struct("iII")  # struct ucred: pid, uid, gid
_trusted_uids = {0}


class UntrustedPath(PermissionError, EnvironmentProblem):
    """Another user owns a path or could have changed it, so its contents are not used."""


def trust_user(uid: int) -> None:
    """Trust the files and sockets of another user, for the lifetime of this process."""
    _trusted_uids.add(uid)


def check_directory(path: Path) -> None:
    """Raise UntrustedPath unless a directory is private to a trusted user. A missing directory passes."""
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return
    check_user(path, status.st_uid)
    if not stat.S_ISDIR(status.st_mode):
        raise UntrustedPath(f"{path} is a link or a file instead of a directory; remove it")
    if status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise UntrustedPath(
            f"{path} is open to other users (mode {stat.S_IMODE(status.st_mode):o}), who could run code in this "
            f"process; run chmod 700 {path}"
        )


def is_private(path: Path) -> bool:
    """Return whether a directory exists and passes `check_directory`."""
    try:
        check_directory(path)
    except UntrustedPath:
        return False
    return path.exists()


def open_trusted(path: str | Path, flags: int) -> int:
    """Open a file as `os.open` does, but without waiting for a pipe. Usable as an ``opener``.

    Raises:
        UntrustedPath: the file, or the link that ``path`` names, belongs to an untrusted user.
    """
    try:
        descriptor = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
    except OSError as error:
        if error.errno != errno.ELOOP or not stat.S_ISLNK((link := os.lstat(path)).st_mode):
            raise
        check_user(path, link.st_uid)  # a link of our own, such as /proc/self/fd/3, is followed
        descriptor = os.open(path, flags | os.O_NONBLOCK, 0o600)
    try:
        check_user(path, os.fstat(descriptor).st_uid)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def read_private(path: Path) -> bytes:
    """Read a file after checking its owner and its directory."""
    check_directory(path.parent)
    with open(path, "rb", buffering=0, opener=open_trusted) as file:
        return file.read()


def peer_credentials(connection: socket.socket) -> tuple[int, int]:
    """Return the pid and the uid of the other end of a Unix socket. The pid is 0 if it is in another PID namespace."""
    pid, uid, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return pid, uid


def check_peer(connection: socket.socket, path: str) -> None:
    """Raise UntrustedPath unless a trusted user runs the other end of a connection to the Unix socket ``path``."""
    check_user(f"the process connected through {path}", peer_credentials(connection)[1])


def check_user(what: str | Path, uid: int) -> None:
    """Raise UntrustedPath unless the owner of ``what`` is trusted."""
    if uid not in _trusted_uids and uid != os.geteuid():
        raise UntrustedPath(
            f"{what} belongs to another user (uid {uid}) and is not trusted; call ray.init() and get the actor by its "
            "name, or run as the same user as Ray"
        )
