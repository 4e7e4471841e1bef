"""The operating system of the simulated nodes: process ids, environments, liveness and child processes."""

from __future__ import annotations

import atexit
import errno
import gc
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, MutableMapping
from pathlib import Path
from typing import NoReturn

from rayrdma.framework.common.cpu_wait import run_queue_waits_ns
from rayrdma.framework.hosting.replica_actor import release_free_heap
from rayrdma.framework.node.ray_user import trust_ray_user
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.capacity import bytes_available, private_bytes
from rayrdma.system.process import omega
from rayrdma.system.process.robust_mutex import RobustMutex
from rayrdma.testing.world import forks
from rayrdma.testing.world.blob_locks import BlobLocks
from rayrdma.testing.world.kernel import Fiber, Kernel, Node, Process
from rayrdma.testing.world.linker import Linker, NotSimulated
from rayrdma.testing.world.shared_memory import SharedMemory
from rayrdma.testing.world.subprocesses import Subprocesses
from rayrdma.testing.world.volatile_disk import os_error
from rayrdma.transports.verbs.here import check_usable_for_actors

MEMORY_BYTES = 8 << 30
CPU_COUNT = 2
_real_exit, _real_getpid = os._exit, os.getpid


class Host:
    """The system calls that the framework makes on a node, except those for clocks, threads, sockets and storage."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._shared_memory = SharedMemory(kernel)
        self._real_pid = _real_getpid()
        self._without_memory: set[Node] = set()

    def install(self, linker: Linker) -> None:
        """Replace the framework's system calls."""
        kernel = self._kernel
        self._shared_memory.install(linker)
        BlobLocks(kernel).install(linker)
        Subprocesses(kernel).install(linker)
        forks.install(kernel, linker)

        linker.replace(os, "getpid", lambda: kernel.current.process.pid)
        linker.replace(os, "environ", _Environment(kernel))
        linker.replace(os, "kill", self._kill)
        linker.replace(os, "_exit", self._exit)
        linker.patch(os, "_exit", self._exit)  # a user's method that crashes its replica must not end the test
        linker.replace(os, "close", kernel.close_descriptor)
        linker.replace(os, "uname", lambda: os.uname_result(("Linux", f"node-{kernel.process.node.index}", "", "", "")))
        linker.replace(os, "cpu_count", lambda: CPU_COUNT)
        linker.allow(os, "geteuid", "getuid", "strerror", "fsencode", "fsdecode", "fspath")
        linker.substitute(bytes_available, self._bytes_available)
        linker.substitute(private_bytes, lambda: 0)
        linker.substitute(trust_ray_user, lambda: None)
        linker.substitute(check_usable_for_actors, _no_device)

        linker.substitute(omega.is_process_dead, lambda pid: self._local_process(pid) is None)
        linker.substitute(omega.is_process_running, self._is_running)
        linker.substitute(omega.pid_namespace, lambda: f"{kernel.process.node}/{kernel.process.node.boot_ns}")
        linker.substitute(run_queue_waits_ns, self._run_queue_waits_ns)
        linker.substitute(RobustMutex, _Mutexes(kernel))

        # A simulated process never forks or exits normally, and the interpreter's heap and hooks belong to the test.
        linker.replace(os, "register_at_fork", lambda **hooks: None)
        linker.replace(atexit, "register", lambda function, *args: function)
        linker.replace(atexit, "unregister", lambda function: None)
        linker.replace(gc, "callbacks", [])
        linker.allow(gc, "disable", "enable", "isenabled", "get_referents", "is_tracked")
        linker.allow(gc, "collect", "get_referrers")  # only after a method that may have left a finalizer in a cycle
        linker.substitute(release_free_heap, lambda: None)
        for module in signal, subprocess, tempfile:
            linker.facade(module)

    def wipe(self, node: Node) -> None:
        """Empty a node's shared memory. Processes keep the mappings that they have."""
        self._shared_memory.wipe(node)

    def list_shared_memory(self) -> list[str]:
        """Return the names in the shared memory of the current process's node."""
        return sorted(os.listdir(self._shared_memory))

    def fill_shared_memory(self, node: Node, full: bool = True) -> None:
        """Make every allocation in a node's shared memory fail with ENOSPC, or succeed again."""
        self._shared_memory.fill(node, full)

    def fill_memory(self, node: Node, full: bool = True) -> None:
        """Make a node report that it has no free memory, or enough again. No allocation fails."""
        (self._without_memory.add if full else self._without_memory.discard)(node)

    def close(self) -> None:
        """Remove the shared memory of all nodes. Call this after `Kernel.close`."""
        self._shared_memory.close()

    def _bytes_available(self, usable_share: float = 1.0) -> int:
        return 0 if self._kernel.process.node in self._without_memory else MEMORY_BYTES

    def _run_queue_waits_ns(self, pid: int) -> dict[str, int]:
        process = self._local_process(pid)
        return {} if process is None else {str(fiber.ident): fiber.cpu_wait_ns for fiber in process.fibers}

    def _local_process(self, pid: int) -> Process | None:
        process = self._kernel.processes.get(pid)
        return process if process is not None and process.node is self._kernel.process.node else None

    def _is_running(self, pid: int) -> bool:
        return (process := self._local_process(pid)) is not None and not process.paused

    def _kill(self, pid: int, number: int) -> None:
        if number != signal.SIGKILL:
            raise NotSimulated(f"signal {number} is not simulated; add it to rayrdma.testing.world")
        if (process := self._local_process(pid)) is None:
            raise os_error(errno.ESRCH)
        self._kernel.kill(process)

    def _exit(self, status: int) -> NoReturn:
        process = self._kernel.process
        if process is self._kernel.main.process or _real_getpid() != self._real_pid:
            _real_exit(status)
        Subprocesses.record_exit(process, status)
        self._kernel.kill(process)
        raise SystemExit(status)  # only reached by a fiber that unwinds after the simulation has ended


class _Environment(MutableMapping[str, str]):
    """The environment variables of whichever process is running."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel

    def __getitem__(self, name: str) -> str:
        return self._kernel.process.environ[name]

    def __setitem__(self, name: str, value: str) -> None:
        self._kernel.process.environ[name] = value

    def __delitem__(self, name: str) -> None:
        del self._kernel.process.environ[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._kernel.process.environ)

    def __len__(self) -> int:
        return len(self._kernel.process.environ)


def _no_device() -> str:
    raise EnvironmentProblem("a simulated node has no RDMA device")


class _Mutex:
    """A `RobustMutex`. Its holder keeps it until the holder's thread or process ends."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._holder: Fiber | None = None

    def hold(self) -> None:
        self._holder = holder = self._kernel.current
        holder.process.on_exit.append(holder.finished.wake_all)

    def wait_for_holder_death(self, seconds: float) -> bool:
        if (holder := self._holder) is None:
            self._kernel.sleep(seconds)
            return False
        return self._kernel.wait_until(
            lambda: holder.done or not holder.process.alive, holder.finished, seconds, "the leader's death"
        )


class _Mutexes:
    """The stand-in for the class `RobustMutex`."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._by_path: dict[Path, _Mutex] = {}

    def __call__(self, path: Path) -> _Mutex:
        if path not in self._by_path or not path.exists():
            raise os_error(errno.ENOENT)
        return self._by_path[path]

    def create(self, path: Path) -> _Mutex:
        path.write_bytes(b"mutex")
        self._by_path[path] = mutex = _Mutex(self._kernel)
        return mutex
