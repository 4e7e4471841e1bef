"""The `Protocol` base class. A protocol is its regions, its message types and one coroutine over a `Process`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, NamedTuple

import msgspec

from .boundary import message_decoder
from .consensus import CONSENSUS
from .errors import ProtocolError, RayrdmaError
from .process import Process
from .regions import MALFORMED_DATA_ERRORS, Record, Region, Value, decode_checked
from .source_location import restore_module
from .tasks import describe_protocol_error
from .violation import Violation


class Failures(NamedTuple):
    """The numbers of processes and memories that may fail together in one run.

    Attributes:
        processes: how many processes may crash or, for a Byzantine-tolerant protocol, behave arbitrarily.
        memories: how many memories may crash.
    """

    processes: int = 0
    memories: int = 0


class Protocol(ABC):
    """The code that one process runs in an agreement protocol. To add a protocol, subclass this class.

    An engine (the simulator or Ray) creates one object per process for each execution of the protocol, and awaits
    `propose` once.

    Attributes:
        name: the protocol's name on the command line.
        problem: the checks that define what the protocol solves. The default is consensus, and ``()`` has none.
        metrics: functions that take a round's `Observation` and return a number, or a dict of numbers by name.
        messages: the message types that the protocol sends. No other type is decoded from a peer.
        needs_processes: the minimum number of processes.
        needs_memories: whether the protocol requires at least one memory.
        needs_graph: whether each process owns a memory that only it and its neighbours in a shared-memory graph can
            access. If the run specifies no graph, all processes are neighbours.
        steps_locally: whether a process in a shared-memory graph reads and writes its own memory with no delay. If
            False, those operations cost the same as remote ones, which is how P18 counts.
        needs_resilience: whether the protocol waits for n - f responses, and so must know the number of crashes f that
            the graph tolerates.
        binary: whether only 0 and 1 can be proposed.
        elects: whether the protocol uses the failure detector Omega to choose a leader.
        byzantine: whether the protocol's guarantees hold with Byzantine processes.
        decides: whether the processes decide a value. Those of a register protocol do not; they return, or set
            ``settled``, when they finish.
        recovers: whether a crashed process may restart, keeping only what it wrote to ``process.stable``. It must then
            finish like any other process.
        clients: how many of the processes (those with the highest ids) only send requests and never lead.
        goes_on: whether a process keeps running after it decides, to help the others. A round then ends when every
            correct process has decided or is ``settled``. It first waits for timers that have not repeated and,
            while a process is settled without a decision, until it is at rest or reaches its limit.
        settled: set this if the process has finished without a single decision and keeps running: it knows that it will
            never decide, or it has decided its last slot.
        rounds_taken: how many rounds of a randomised protocol this process has started; 0 if the protocol does not
            count rounds.
        sets: the number of equally sized sets into which the memories are divided, each with consecutive ids.
        usual_processes: the default number of processes in a run: the fewest that tolerate one failure.
    """

    name: ClassVar[str]
    problem: ClassVar[Sequence[Callable[[Any], Violation | None]]] = CONSENSUS
    metrics: ClassVar[Sequence[Callable[[Any], Any]]] = ()
    messages: ClassVar[tuple[type[Record], ...]] = ()
    needs_processes: ClassVar[int] = 1
    needs_memories: ClassVar[bool] = True
    needs_graph: ClassVar[bool] = False
    steps_locally: ClassVar[bool] = False
    needs_resilience: ClassVar[bool] = False
    binary: ClassVar[bool] = False
    elects: ClassVar[bool] = True
    byzantine: ClassVar[bool] = False
    decides: ClassVar[bool] = True
    recovers: ClassVar[bool] = False
    clients: ClassVar[int] = 0
    goes_on: ClassVar[bool] = False
    sets: ClassVar[int] = 1
    usual_processes: ClassVar[int] = 3

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        restore_module(cls)

    def __init__(self, process: Process) -> None:
        self.process = process
        self.settled = False
        self.rounds_taken = 0

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return the regions that every memory has in a run with ``n`` processes."""
        return []

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        """Return the most failures among ``n`` processes and ``m`` memories with which all correct processes decide.

        The default is a minority of the memories (none in a shared-memory graph), and the largest number of processes f
        with n > (``usual_processes`` - 1) f. With the default ``usual_processes``, that is a minority too. ``n``
        includes the clients, which the default does not count.
        """
        processes = (n - cls.clients - 1) // max(1, cls.usual_processes - 1)
        return Failures(processes, 0 if cls.needs_graph else max(0, m - 1) // 2)

    @abstractmethod
    async def propose(self, value: Value) -> None:
        """Propose ``value``; return once this process has called ``self.process.decide``."""


def create_protocol(protocol: type[Protocol], process: Process) -> Protocol:
    """Instantiate ``protocol`` for one process.

    Raises:
        RayrdmaError: the constructor raised it to reject this configuration.
        ProtocolError: the constructor raised any other exception.
    """
    try:
        return protocol(process)
    except RayrdmaError:
        raise
    except Exception as error:
        raise ProtocolError(f"{protocol.name} cannot be created: {describe_protocol_error(error)}") from error


def regions_of(protocol: type[Protocol], n: int) -> list[Region]:
    """Call ``protocol.regions(n)`` and return the validated list of regions.

    Raises:
        ProtocolError: the method failed, or did not return a list or tuple of `Region`.
    """
    result: object = _call_class_hook(protocol, "regions", n)
    if not isinstance(result, list | tuple) or not all(isinstance(region, Region) for region in result):
        raise ProtocolError(f"{protocol.name}.regions() returned {result!r}; return a list of rayrdma.Region")
    return list(result)


def _call_class_hook(protocol: type[Protocol], what: str, *arguments: int) -> object:
    try:
        result: object = getattr(protocol, what)(*arguments)
    except RayrdmaError:
        raise
    except Exception as error:
        raise ProtocolError(f"{protocol.name}.{what}() raised {describe_protocol_error(error)}") from error
    return result


def tolerated_failures(protocol: type[Protocol], n: int, m: int) -> Failures:
    """Return ``protocol.tolerates(n, m)``, validated and capped at the memories and the non-client processes.

    Raises:
        ProtocolError: the method failed, or did not return `Failures` with non-negative integers.
    """
    result: object = _call_class_hook(protocol, "tolerates", n, m)
    # If n is 0, a formula such as n - 1 gives -1. Allow that, so that `tolerates` need not handle this case.
    minimum = min(0, n - protocol.clients - 1)
    if not isinstance(result, Failures) or not all(isinstance(count, int) and count >= minimum for count in result):
        raise ProtocolError(
            f"{protocol.name}.tolerates() returned {result!r}; "
            "return rayrdma.Failures(processes=..., memories=...) with non-negative integers"
        )
    return Failures(min(result.processes, n - protocol.clients), min(result.memories, m))


def read_message(protocol: type[Protocol], data: bytes | msgspec.Raw) -> Record | None:
    """Decode ``data`` as one of the protocol's declared message types. Return None if it is not one of them."""
    try:
        message: Record = decode_checked(message_decoder(tuple(protocol.messages)), bytes(data))
    except MALFORMED_DATA_ERRORS:
        return None
    return message
