"""Numbers the operations that take effect on the memories of a traced run."""

from __future__ import annotations

import fcntl
import os
import threading
from array import array
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import IO, Any

import msgspec

from rayrdma.model.operations import COMPARE_AND_SWAP
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING, Call, Connection, Pending

NUMBER_BYTES = 8


class EffectLog:
    """The operations that one actor has executed on memories in the current instance.

    Args:
        counter: a file that holds the latest number. All actors that map the same memories lock the same file.
    """

    def __init__(self, counter: IO[bytes]) -> None:
        self._counter = counter
        self._lock = threading.Lock()  # a file's lock does not exclude the other threads of its holder
        self._instance = 0
        self._entries = array("q")

    def start(self, instance: int) -> None:
        """Forget the earlier operations, and ignore those of any other instance."""
        with self._lock:
            self._instance = instance
            self._entries = array("q")

    def entries(self) -> Sequence[int]:
        """Return the number, the memory and the process of each operation, in one flat sequence."""
        with self._lock:
            return self._entries[:]

    def execute(self, numbered: NumberedConnection, operation: Call) -> Any | Pending:
        """Execute an operation while no other one runs, and give it the next number if it has taken effect."""
        file = self._counter.fileno()
        with self._lock:
            fcntl.flock(file, fcntl.LOCK_EX)
            try:
                response = numbered.connection.post(operation)
                if numbered.instance == self._instance and numbered.has_effect(operation, response):
                    number = int.from_bytes(os.pread(file, NUMBER_BYTES, 0)) + 1
                    os.pwrite(file, number.to_bytes(NUMBER_BYTES), 0)
                    self._entries.extend((number, numbered.memory, numbered.process))
                return response
            finally:
                fcntl.flock(file, fcntl.LOCK_UN)

    def close(self) -> None:
        """Close the counter's file."""
        self._counter.close()


class NumberedConnection:
    """A connection to a shared-memory segment, whose operations an `EffectLog` numbers."""

    def __init__(self, connection: Connection, log: EffectLog, memory: int, process: int) -> None:
        self.connection = connection
        self.memory = memory
        self.process = process
        self.instance = 0
        self._log = log

    def start(self, instance: int) -> None:
        """Switch to an instance."""
        self.instance = instance
        self.connection.start(instance)

    def post(self, operation: Call) -> Any | Pending:
        """Issue an operation."""
        return self._log.execute(self, operation)

    def has_effect(self, operation: Call, response: Any) -> bool:
        """Return whether an operation with this response counts. A segment is silent only if it has crashed."""
        return response is not PENDING

    def __getattr__(self, name: str) -> Any:
        return getattr(self.connection, name)


class NumberedProxy(NumberedConnection):
    """Such a connection for a memory actor, which executes the requests of a remote process on encoded values."""

    def __init__(
        self, connection: Connection, log: EffectLog, memory: int, process: int, regions: Iterable[Region]
    ) -> None:
        super().__init__(connection, log, memory, process)
        self._regions = {region.name: region for region in regions}

    def has_effect(self, operation: Call, response: Any) -> bool:
        return response is not PENDING and not self._will_be_repeated(operation, response)

    def _will_be_repeated(self, operation: Call, response: Any) -> bool:
        """Return whether a swap has failed only because of an encoding, so that `FrameCodec.retry` sends it again."""
        if operation.kind != COMPARE_AND_SWAP or not isinstance(response, msgspec.Raw):
            return False
        expected = None if operation.argument[0] is None else bytes(operation.argument[0])
        value_of = self._regions[operation.region].value_of
        return bytes(response) != expected and value_of(bytes(response)) == value_of(expected)


def order_effects(logs: Iterable[Sequence[int]]) -> dict[int, list[int]]:
    """Combine the `EffectLog.entries` of all actors. Return, for each memory, the process of each operation in turn."""
    entries = sorted(entry for log in logs for entry in zip(log[::3], log[1::3], log[2::3], strict=True))
    orders = defaultdict(list)
    for _, memory, process in entries:
        orders[memory].append(process)
    return dict(orders)
