"""The RDMA side of a memory actor: it serves the node's memories through its device, and tests connections.

pyverbs is optional, so the modules that need it are imported only once a device has been found.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import ray

from rayrdma.framework.common import background_failures
from rayrdma.framework.node.heartbeats import heartbeat_region
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import VERBS_HEARTBEATS
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Region
from rayrdma.system.files import replacing
from rayrdma.transports.verbs.files import why_unsupported
from rayrdma.transports.verbs.here import check_usable_for_actors

if TYPE_CHECKING:
    from rayrdma.transports.verbs.server import VerbsServer

CONNECTION_TEST_TIMEOUT_S = 10.0
"""How long a connection test to one node may take. The device gives up on a packet after one second."""


class VerbsHost:
    """One memory actor's `VerbsServer`, which runs only once the actor has considered verbs.

    Args:
        regions: the regions of each memory.
        n: the log's number of process ids.
    """

    def __init__(self, log_directory: LogDirectory, regions: Sequence[Region], n: int) -> None:
        self._directory = log_directory
        self._regions = regions
        self._n = n
        self._address_file = log_directory.path / "agent"
        self._server: VerbsServer | None = None
        if self._address_file.exists():  # Ray has restarted this process, and replicas use its old address
            self._serve(*self._address_file.read_text().split("|"))

    def _serve(self, endpoint: str, key: str, secret: str) -> str:
        from rayrdma.transports.verbs.server import VerbsServer

        report = partial(background_failures.update, self._directory.path.name)
        self._server = VerbsServer(endpoint, key, secret, self._n, self._locate, report)
        self._address = f"{self._server.address}|{secret}"
        return self._server.address.partition("|")[0]

    def _locate(self, name: str) -> tuple[Path, Sequence[Region]]:
        regions = [heartbeat_region(self._n)] if name.startswith(VERBS_HEARTBEATS) else self._regions
        return self._directory.segments.verbs_prefix(name), regions

    def start(self) -> tuple[str, str]:
        """Start the server unless it runs. Return its address, or else an empty one and why verbs is unusable here."""
        try:
            check_usable_for_actors()
        except EnvironmentProblem as problem:
            return "", str(problem)
        if reason := why_unsupported(self._regions, self._n):
            return "", reason
        if self._server is None:
            from rayrdma.transports.sockets import new_key

            key = new_key()
            secret = secrets.token_hex(16)
            endpoint = self._serve(f"tcp://{ray.util.get_node_ip_address()}:*", key, secret)
            with replacing(self._address_file) as draft:
                draft.write_text(f"{endpoint}|{key}|{secret}")
        return self._address, ""

    def test(self, process: int, servers: Sequence[str]) -> tuple[int, str] | None:
        """Return the index of the first server that this node's device cannot reach, and why; None if it reaches all.

        Args:
            process: an id that no other node uses for its test.
        """
        from rayrdma.transports.verbs.client import VerbsClient

        try:
            with closing(VerbsClient(process, self._n, None)) as client:
                problems = ((index, client.test(each, CONNECTION_TEST_TIMEOUT_S)) for index, each in enumerate(servers))
                return next((found for found in problems if found[1]), None)
        except EnvironmentProblem as problem:
            return 0, str(problem)
