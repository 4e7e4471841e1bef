"""The Redis and etcd contenders (systems under test). They run on this host, from Debian's packages."""

from __future__ import annotations

import contextlib
import shutil
import socket
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from benchmarks.systems.call_actors import Contender
from benchmarks.systems.calls import CONTENDER_CALL_TIMEOUT_S, retry_until_timeout
from rayrdma.model.errors import EnvironmentProblem
from tests.ports import free_port

HOST = "127.0.0.1"


class Servers(ABC):
    """The server processes that hold a counter, and a pool of connections to their leader that all callers share.

    Args:
        commands: the command line of each server.
        ports: the port on which each server accepts clients.
    Attributes:
        leader: the index of the last known leader.
    """

    def __init__(self, commands: Sequence[Sequence[str]], ports: Sequence[int]) -> None:
        self.commands, self.ports, self.leader = commands, ports, 0
        self.processes = [self.start(command) for command in commands]
        self._idle_connections: list[Any] = []

    def start(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
        """Start a server that dies with this process. It gets its own process group, so Ctrl-C does not reach it."""
        command = ["setpriv", "--pdeathsig", "KILL", *command]
        return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0)

    def request(self, *request: Any) -> Any:
        """Send a request to the leader over a pooled connection and return the response.

        Raises:
            OSError: the request failed. The pooled connections are closed, so the next request reconnects.
        """
        try:
            connection = self._idle_connections.pop()
        except IndexError:
            connection = self.connect()
        try:
            response = self.exchange(connection, *request)
        except (OSError, ValueError, grpc.RpcError) as error:
            self.disconnect(connection)
            raise ConnectionError(str(error)) from error
        self._idle_connections.append(connection)
        return response

    def disconnect(self, *connections: Any) -> None:
        """Close the given connections and all idle connections in the pool."""
        for each in (*connections, *self._idle_connections):
            each.close()
        self._idle_connections.clear()

    @abstractmethod
    def connect(self) -> Any:
        """Return a new connection to the current leader."""

    @abstractmethod
    def exchange(self, connection: Any, *request: Any) -> Any:
        """Send a request over ``connection`` and return the response."""

    def kill(self) -> None:
        """Kill the leader with SIGKILL and wait for it to exit."""
        self.processes[self.leader].kill()
        self.processes[self.leader].wait()

    def close(self) -> None:
        """Close the connections and kill all servers."""
        self.disconnect()
        for process in self.processes:
            process.kill()
            process.wait()


class Redis(Servers):
    """The base class of the single-server and the replicated Redis contenders."""

    after_change = ""
    """A Redis command that is sent after each write, and that the caller also waits for. Empty for none."""

    def command(self, folder: Path, port: int, *more: str) -> list[str]:
        """Create a data directory under ``folder`` and return the command line of a server that uses it."""
        (own := folder / str(port)).mkdir()
        return ["redis-server", "--bind", HOST, "--port", str(port), "--dir", str(own), "--save", "", *more]

    def connect(self) -> Any:
        if self.processes[self.leader].poll() is not None:
            self.replace_leader()
        return open_socket_file(self.ports[self.leader])

    @abstractmethod
    def replace_leader(self) -> None:
        """Restart or replace the leader after it has died."""

    def exchange(self, connection: Any, *request: Any) -> int:
        """Send the non-empty strings in ``request`` as pipelined inline commands, and return the first one's reply."""
        lines = [line for line in request if line]
        connection.write("".join(f"{line}\r\n" for line in lines).encode())
        connection.flush()
        response, *_ = [read_number(connection) for _ in lines]
        return response

    def add(self) -> int:
        return self.request("INCR counter", self.after_change)  # type: ignore[no-any-return]

    def get(self) -> int:
        return self.request("GET counter")  # type: ignore[no-any-return]


def open_socket_file(port: int) -> Any:
    """Connect to a local port and return the socket as a binary file."""
    with socket.create_connection((HOST, port), CONTENDER_CALL_TIMEOUT_S) as connection:
        return connection.makefile("rwb")


def read_number(lines: Any) -> int:
    """Read the next Redis reply as an integer. A status such as "OK" and a nil reply count as 0."""
    kind, payload = (line := lines.readline())[:1], line[1:].strip()
    if kind == b"$" and payload != b"-1":
        return int(lines.readline())
    if kind in (b"+", b"$"):
        return 0
    if kind != b":":
        raise ValueError(line)
    return int(payload)


class DurableRedis(Redis):
    """One Redis server that fsyncs every write before it responds. It is restarted if it dies."""

    def __init__(self, folder: Path) -> None:
        port = free_port()
        super().__init__([self.command(folder, port, "--appendonly", "yes", "--appendfsync", "always")], [port])

    def replace_leader(self) -> None:
        self.processes[0] = self.start(self.commands[0])


class ReplicatedRedis(Redis):
    """Three Redis servers with their data in RAM. A write waits until one follower has received it.

    Redis has no failover of its own. When the first server dies, this class immediately promotes the follower with the
    highest counter.
    """

    after_change = "WAIT 1 0"

    def __init__(self, folder: Path) -> None:
        ports = [free_port() for _ in range(3)]
        follow = ("--replicaof", f"{HOST} {ports[0]}", "--repl-diskless-sync-delay", "0")
        commands = [self.command(folder, port, *(follow if port != ports[0] else follow[2:])) for port in ports]
        super().__init__(commands, ports)

    def replace_leader(self) -> None:
        with open_socket_file(self.ports[1]) as one, open_socket_file(self.ports[2]) as other:
            counted = [self.exchange(lines, "GET counter") for lines in (one, other)]
            self.leader = 1 if counted[0] >= counted[1] else 2
            first, second = (one, other) if self.leader == 1 else (other, one)
            self.exchange(first, "REPLICAOF NO ONE")
            self.exchange(second, f"REPLICAOF {HOST} {self.ports[self.leader]}")


class Etcd(Servers):
    """An etcd cluster that writes every change to disk. All members share one disk. Calls use protobuf over gRPC.

    Args:
        folder: the parent of the members' data directories.
        number: the number of members. The member of a one-member cluster is restarted if it dies.
    """

    def __init__(self, folder: Path, number: int) -> None:
        ports, peers = ([free_port() for _ in range(number)] for _ in range(2))
        cluster = ",".join(f"{peer}=http://{HOST}:{peer}" for peer in peers)
        urls = [(f"http://{HOST}:{port}", f"http://{HOST}:{peer}") for port, peer in zip(ports, peers, strict=True)]
        super().__init__(
            [
                ["etcd", "--name", peer.rpartition(":")[2], "--data-dir", f"{folder}/{peer.rpartition(':')[2]}",
                 "--listen-client-urls", own, "--advertise-client-urls", own, "--listen-peer-urls", peer,
                 "--initial-advertise-peer-urls", peer, "--initial-cluster", cluster]
                for own, peer in urls
            ],
            ports,
        )  # fmt: skip
        self._value = 0

    def connect(self) -> grpc.Channel:
        if len(self.processes) == 1 and self.processes[0].poll() is not None:
            self.processes[0] = self.start(self.commands[0])
        for number, port in enumerate(self.ports):
            # A private subchannel pool keeps gRPC's back-off from earlier failures from delaying this channel.
            channel = grpc.insecure_channel(f"{HOST}:{port}", [("grpc.use_local_subchannel_pool", 1)])
            with contextlib.suppress(grpc.RpcError):
                status = self.exchange(channel, "Maintenance/Status")
                if status.get(LEADER) == fields(status[HEADER])[MEMBER]:
                    self.leader = number
                    return channel
            channel.close()
        raise ConnectionError("the etcd cluster has no leader")

    def exchange(self, connection: Any, *request: Any) -> dict[int, Any]:
        what, *texts = request
        return fields(
            connection.unary_unary(f"/etcdserverpb.{what}")(message(*texts), timeout=CONTENDER_CALL_TIMEOUT_S)
        )

    def add(self) -> int:
        """Increment the counter. etcd has no increment operation, so the client counts and writes the new value."""
        self._value += 1
        self.request("KV/Put", "counter", str(self._value))
        return self._value

    def get(self) -> int:
        found = self.request("KV/Range", "counter").get(FOUND)
        self._value = int(fields(found)[VALUE]) if found else 0
        return self._value


HEADER, MEMBER, LEADER, FOUND, VALUE = 1, 2, 4, 2, 5
"""The protobuf field numbers in etcd's Status and Range responses."""


def message(*texts: str) -> bytes:
    """Encode a protobuf message whose fields 1, 2, ... are the given ASCII strings, each under 128 bytes."""
    return b"".join(bytes([number << 3 | 2, len(text)]) + text.encode() for number, text in enumerate(texts, 1))


def fields(message: bytes) -> dict[int, Any]:
    """Decode a protobuf message without a schema, and return its fields by field number."""
    return {field.field_number: field.data for field in UnknownFieldSet(Empty.FromString(message))}


SERVERS: dict[str, dict[str, Callable[[Path], Redis | Etcd]]] = {
    "redis-server": {"Redis, appendfsync always": DurableRedis, "Redis of three, WAIT 1": ReplicatedRedis},
    "etcd": {"etcd": partial(Etcd, number=1), "etcd of three": partial(Etcd, number=3)},
}
"""For each server program, the configurations to measure: a row name and a function that starts the servers."""


@contextlib.contextmanager
def servers(folder: Path) -> Iterator[list[Contender]]:
    """Start every configuration whose program is installed, and yield the contenders. Kill the servers on exit.

    Raises:
        EnvironmentProblem: a server did not start.
    """
    with contextlib.ExitStack() as stack:
        found = []
        for program, configurations in SERVERS.items():
            for name, start in configurations.items() if shutil.which(program) else ():
                server = stack.enter_context(contextlib.closing(start(folder)))
                try:
                    retry_until_timeout(server.add)
                except OSError as error:
                    raise EnvironmentProblem(f"{program} did not start: {error}") from error
                found.append(Contender(name, server.add, server.get, server.kill))
        yield found
