"""Redis and etcd, as Debian installs them, on this machine."""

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

from rayrdma.actors.laboratory.call_benchmark import Contender
from rayrdma.model.errors import EnvironmentProblem

from .calls import PATIENCE, patiently

HOST = "127.0.0.1"


def free_ports(number: int) -> list[int]:
    """Of this host."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(number)]
        return [each.getsockname()[1] for each in sockets]


class Servers(ABC):
    """Processes that keep a counter, and connections to who leads, which callers share.

    Args:
        commands: of each process.
        ports: at which each of them takes calls.
    Attributes:
        leader: which of them leads, as far as is known here.
    """

    def __init__(self, commands: Sequence[Sequence[str]], ports: Sequence[int]) -> None:
        self.commands, self.ports, self.leader = commands, ports, 0
        self.processes = [self.start(command) for command in commands]
        self._free: list[Any] = []

    def start(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
        """Start a process. It ends with this one, and Ctrl-C is not for it."""
        command = ["setpriv", "--pdeathsig", "KILL", *command]
        return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0)

    def ask(self, *request: Any) -> Any:
        """The answer to a request.

        Raises:
            OSError: there is none.
        """
        try:
            connection = self._free.pop()
        except IndexError:
            connection = self.connect()
        try:
            answer = self.talk(connection, *request)
        except (OSError, ValueError, grpc.RpcError) as error:
            self.disconnect(connection)
            raise ConnectionError(str(error)) from error
        self._free.append(connection)
        return answer

    def disconnect(self, *connections: Any) -> None:
        """Close these connections, and those that nobody uses."""
        for each in (*connections, *self._free):
            each.close()
        self._free.clear()

    @abstractmethod
    def connect(self) -> Any:
        """Connect to who leads, whoever that is now."""

    @abstractmethod
    def talk(self, connection: Any, *request: Any) -> Any:
        """The answer to a request."""

    def kill(self) -> None:
        """``kill -9`` of who leads."""
        self.processes[self.leader].kill()
        self.processes[self.leader].wait()

    def close(self) -> None:
        """End all of them."""
        self.disconnect()
        for process in self.processes:
            process.kill()
            process.wait()


class Redis(Servers):
    """What both kinds of Redis have in common."""

    after_change = ""
    """Is asked for after each change, before the caller goes on."""

    def command(self, folder: Path, port: int, *more: str) -> list[str]:
        """Of a server, with a folder of its own."""
        (own := folder / str(port)).mkdir()
        return ["redis-server", "--bind", HOST, "--port", str(port), "--dir", str(own), "--save", "", *more]

    def connect(self) -> Any:
        if self.processes[self.leader].poll() is not None:
            self.replace()
        return open_lines(self.ports[self.leader])

    @abstractmethod
    def replace(self) -> None:
        """After the death of who leads: have somebody lead."""

    def talk(self, connection: Any, *request: Any) -> int:
        """It speaks text, and gives a number for each line. The answer is that for the first."""
        lines = [line for line in request if line]
        connection.write("".join(f"{line}\r\n" for line in lines).encode())
        connection.flush()
        answer, *_ = [read_number(connection) for _ in lines]
        return answer

    def add(self) -> int:
        return self.ask("INCR counter", self.after_change)  # type: ignore[no-any-return]

    def get(self) -> int:
        return self.ask("GET counter")  # type: ignore[no-any-return]


def open_lines(port: int) -> Any:
    """A connection, as a file."""
    with socket.create_connection((HOST, port), PATIENCE) as connection:
        return connection.makefile("rwb")


def read_number(lines: Any) -> int:
    """The next answer of Redis: a number, or a text that is one; "OK" and nothing are 0."""
    kind, said = (line := lines.readline())[:1], line[1:].strip()
    if kind == b"$" and said != b"-1":
        return int(lines.readline())
    if kind in (b"+", b"$"):
        return 0
    if kind != b":":
        raise ValueError(line)
    return int(said)


class DurableRedis(Redis):
    """One server, which has each change on the disk before it answers, and is started again when it has died."""

    def __init__(self, folder: Path) -> None:
        (port,) = free_ports(1)
        super().__init__([self.command(folder, port, "--appendonly", "yes", "--appendfsync", "always")], [port])

    def replace(self) -> None:
        self.processes[0] = self.start(self.commands[0])


class ReplicatedRedis(Redis):
    """Three servers, with their data in memory. A call waits until a second one has it.

    When the first one dies, we at once have the one lead that has most. Redis leaves that to others.
    """

    after_change = "WAIT 1 0"

    def __init__(self, folder: Path) -> None:
        ports = free_ports(3)
        follow = ("--replicaof", f"{HOST} {ports[0]}", "--repl-diskless-sync-delay", "0")
        commands = [self.command(folder, port, *(follow if port != ports[0] else follow[2:])) for port in ports]
        super().__init__(commands, ports)

    def replace(self) -> None:
        with open_lines(self.ports[1]) as one, open_lines(self.ports[2]) as other:
            counted = [self.talk(lines, "GET counter") for lines in (one, other)]
            self.leader = 1 if counted[0] >= counted[1] else 2
            first, second = (one, other) if self.leader == 1 else (other, one)
            self.talk(first, "REPLICAOF NO ONE")
            self.talk(second, f"REPLICAOF {HOST} {self.ports[self.leader]}")


class Etcd(Servers):
    """Servers that have each change on the disk, which they share here. They speak protobuf over gRPC.

    Args:
        number: of them. One alone is started again when it has died.
    """

    def __init__(self, folder: Path, number: int) -> None:
        ports, peers = free_ports(number), free_ports(number)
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
            # With a pool of its own, no earlier failure has it wait.
            channel = grpc.insecure_channel(f"{HOST}:{port}", [("grpc.use_local_subchannel_pool", 1)])
            with contextlib.suppress(grpc.RpcError):
                status = self.talk(channel, "Maintenance/Status")
                if status.get(LEADER) == fields(status[HEADER])[MEMBER]:
                    self.leader = number
                    return channel
            channel.close()
        raise ConnectionError("nobody leads")

    def talk(self, connection: Any, *request: Any) -> dict[int, Any]:
        what, *texts = request
        return fields(connection.unary_unary(f"/etcdserverpb.{what}")(message(*texts), timeout=PATIENCE))

    def add(self) -> int:
        """It has no counter: who calls writes the number."""
        self._value += 1
        self.ask("KV/Put", "counter", str(self._value))
        return self._value

    def get(self) -> int:
        found = self.ask("KV/Range", "counter").get(FOUND)
        self._value = int(fields(found)[VALUE]) if found else 0
        return self._value


HEADER, MEMBER, LEADER, FOUND, VALUE = 1, 2, 4, 2, 5
"""Numbers of fields in what etcd answers."""


def message(*texts: str) -> bytes:
    """A message of protobuf whose first fields are short texts."""
    return b"".join(bytes([number << 3 | 2, len(text)]) + text.encode() for number, text in enumerate(texts, 1))


def fields(message: bytes) -> dict[int, Any]:
    """The fields of one, by their numbers."""
    return {field.field_number: field.data for field in UnknownFieldSet(Empty.FromString(message))}


SERVERS: dict[str, dict[str, Callable[[Path], Redis | Etcd]]] = {
    "redis-server": {"Redis, appendfsync always": DurableRedis, "Redis of three, WAIT 1": ReplicatedRedis},
    "etcd": {"etcd": partial(Etcd, number=1), "etcd of three": partial(Etcd, number=3)},
}
"""What each program is measured as."""


@contextlib.contextmanager
def servers(folder: Path) -> Iterator[list[Contender]]:
    """Those that are installed.

    Raises:
        EnvironmentProblem: one does not start.
    """
    with contextlib.ExitStack() as stack:
        found = []
        for program, kinds in SERVERS.items():
            for name, kind in kinds.items() if shutil.which(program) else ():
                server = stack.enter_context(contextlib.closing(kind(folder)))
                try:
                    patiently(server.add)
                except OSError as error:
                    raise EnvironmentProblem(f"{program} does not start: {error}") from error
                found.append(Contender(name, server.add, server.get, server.kill))
        yield found
