"""The agent of all durable memories of one replicated actor on one node.

It opens a memory when a process first asks for it, so a restarted server needs only its old address. A request that it
cannot serve now gets no reply. The process then sends it again, and meanwhile treats the memory as slow.

Threads and locks: one thread does everything, including all use of the device.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Region

from .agent import Forgotten, VerbsMemory
from .device import Device, PyverbsError
from .durable import DurableMemory
from .handshake import HandshakeRequest, HandshakeServer
from .here import RDMA_JOB, open_device

CHECK_INTERVAL_S = 1.0
"""How often the device is checked, and memories whose files are gone are released."""
DEVICE_JOB, REQUEST_JOB = f"{RDMA_JOB} device", f"{RDMA_JOB} access"
PROBE = "probe"
"""The name of a small memory that every server has for each process, for connection tests."""


def probe_region(n: int) -> Region:
    """Return the only region of the memory `PROBE`."""
    return Region(PROBE, registers=n, of=str, permission=everyone(n), legal_change=lambda *_: True, register_bytes=64)


def credentials(secret: str, memory: str, process: int) -> str:
    """Return the secret with which a process addresses one memory of a server."""
    return f"{secret}/{memory}/{process}"


class VerbsServer:
    """A running server.

    Args:
        endpoint, key: where to listen, as ``tcp://host:port``, and the private key of the encryption.
        secret: what processes must know.
        n: the number of process ids.
        locate: returns the prefix of a memory's files and its regions, given its name.
        report: called with a job's name and its error, or None once it succeeds.
    Attributes:
        address: the address to which processes send requests.
        device_problem: why the device cannot be used now; empty if it can.
    """

    def __init__(
        self,
        endpoint: str,
        key: str,
        secret: str,
        n: int,
        locate: Callable[[str], tuple[Path, Sequence[Region]]],
        report: Callable[[str, BaseException | None], None],
    ) -> None:
        self._secret, self._n, self._locate, self._report = secret, n, locate, report
        self._requests = HandshakeServer(endpoint, self._identify, key)
        self.address, self.device_problem = self._requests.address, ""
        self._device: Device | None = None
        self._memories: dict[str, VerbsMemory] = {}
        self._closing = False
        self._thread = threading.Thread(target=self._serve, name="agent", daemon=True)
        self._thread.start()

    def _identify(self, given: str) -> int | None:
        secret, _, rest = given.partition("/")
        process = rest.rpartition("/")[2]
        return int(process) if secret == self._secret and process.isdecimal() and int(process) < self._n else None

    def _serve(self) -> None:
        check_at = 0.0
        while not self._closing:
            if time.monotonic() >= check_at:
                self._check()
                check_at = time.monotonic() + CHECK_INTERVAL_S
            if (found := self._requests.next(round(1000 * CHECK_INTERVAL_S))) is not None:
                self._handle(*found)
        self._close_device()
        self._requests.close()

    def _check(self) -> None:
        try:
            self._device = self._device or open_device()
            self._device.check()
        except EnvironmentProblem as problem:
            self._close_device()  # the device may return with another context or address
            self.device_problem = str(problem)
            return self._report(DEVICE_JOB, problem)
        self.device_problem = ""
        self._report(DEVICE_JOB, None)
        for name, memory in list(self._memories.items()):
            if isinstance(memory, DurableMemory) and not memory.exists:
                self._memories.pop(name).close()
                self._report(f"{REQUEST_JOB} to {name}", None)
        return None

    def _handle(self, to: bytes, process: int, request: HandshakeRequest) -> None:
        name = request.secret.split("/")[1]
        if name == PROBE:  # several nodes test at once, and each changes the permission
            name = f"{PROBE}/{process}"
        if self._device is None:
            return
        try:
            if (memory := self._memories.get(name)) is None:
                memory = self._memories[name] = self._open(self._device, name, process)
            memory.handle(self._requests, to, process, request)
        except FileNotFoundError:  # the memory does not exist yet, or no longer
            pass
        except Forgotten as error:
            self._requests.refuse(to, request.number, str(error))
        except Exception as error:
            self._report(f"{REQUEST_JOB} to {name}", error)
        else:
            self._report(f"{REQUEST_JOB} to {name}", None)

    def _open(self, device: Device, name: str, process: int) -> VerbsMemory:
        if name != f"{PROBE}/{process}":
            return DurableMemory(device, *self._locate(name), self._n)
        memory = VerbsMemory(device, None, [probe_region(self._n)], {str(process): process}, n=self._n)
        memory.reset(0)
        return memory

    def _close_device(self) -> None:
        for resource in (*self._memories.values(), self._device):
            if resource is not None:
                with contextlib.suppress(EnvironmentProblem, PyverbsError):  # the device may have been removed
                    resource.close()
        for name in self._memories:
            self._report(f"{REQUEST_JOB} to {name}", None)
        self._memories, self._device = {}, None

    def close(self) -> None:
        """Stop serving, and release the device. The memories' files stay."""
        self._closing = True
        self._thread.join()
