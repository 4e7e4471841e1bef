"""Takes the network and open files away from the replay of a check or a backup, so that it repeats no effect.

A method that is known to have an effect is never replayed. But the leader cannot see every effect, such as that of a
database driver in C, so the kernel has to refuse them. Modules are imported first, because they may connect.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import stat
import struct
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import TypeVar

from rayrdma.framework.common.subprocess_call import is_child
from rayrdma.system.linux_constants import O_PATH

T = TypeVar("T")
_SYSTEM_CALLS = {"x86_64": (41, 317), "aarch64": (198, 277)}
"""The numbers of ``socket`` and ``seccomp``, by processor."""
PR_SET_NO_NEW_PRIVS, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_TSYNC = 38, 1, 1
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SECCOMP_RET_ERRNO, SECCOMP_RET_ALLOW = 0x50000, 0x7FFF0000
_is_pending = ContextVar("the replay is a check that still has its network", default=False)


def as_check(replay: Callable[[], T]) -> T:
    """Run a replay whose result is discarded."""
    _is_pending.set(is_child())  # a simulated process shares the real one with its caller
    return replay()


def isolate_if_checking(import_modules: Callable[[], None]) -> None:
    """In a check, import the stored modules, and then disconnect this process for good. Otherwise do nothing."""
    if _is_pending.get():
        _is_pending.set(False)
        import_modules()
        _forbid_new_sockets()
        _disable_open_descriptors()


def _forbid_new_sockets() -> None:
    socket_call, seccomp_call = _SYSTEM_CALLS.get(platform.machine(), (0, 0))
    instructions = (
        (BPF_LOAD, 0, 0, 0),  # the number of the system call
        (BPF_JUMP_IF_EQUAL, 0, 1, socket_call),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ERRNO | errno.ENETDOWN),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    libc = ctypes.CDLL(None)
    if (
        not seccomp_call
        or libc.prctl(*map(ctypes.c_long, (PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
        or libc.syscall(
            *map(ctypes.c_long, (seccomp_call, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_TSYNC)), program
        )
    ):
        raise SystemExit("this host has no seccomp filter to keep a check off the network; check on another host")


def _disable_open_descriptors() -> None:
    """Disconnect the sockets, and make the files read-only. The leader has seen any call that opens a file itself."""
    # Replace the descriptors instead of closing them, so that no file that is opened later gets one's number.
    unusable = os.open(os.devnull, O_PATH)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # the listing's own descriptor is closed by now
            status = os.fstat(descriptor)
            if stat.S_ISSOCK(status.st_mode):
                os.dup2(unusable, descriptor)
            elif stat.S_ISREG(status.st_mode) and status.st_nlink:  # the files for the result have no name
                read_only = os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY)
                os.lseek(read_only, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
                os.dup2(read_only, descriptor)
                os.close(read_only)
