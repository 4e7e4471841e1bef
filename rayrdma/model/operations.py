"""The operations that a process may invoke on one memory (P19, section 3; RDMA adds compare-and-swap)."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any

from .tasks import Completion, Scheduler, Task


class Kind(enum.IntEnum):
    """The type of a memory operation."""

    READ = 0
    WRITE = 1
    READ_REGION = 2
    CHANGE_PERMISSION = 3
    COMPARE_AND_SWAP = 4
    READ_RANGE = 5
    WRITE_RANGE = 6


READ, WRITE, READ_REGION, CHANGE_PERMISSION, COMPARE_AND_SWAP, READ_RANGE, WRITE_RANGE = Kind

OPERATION_NAMES = {
    READ: "read",
    WRITE: "write",
    READ_REGION: "read",
    CHANGE_PERMISSION: "permission",
    COMPARE_AND_SWAP: "swap",
    READ_RANGE: "read",
    WRITE_RANGE: "write",
}
"""The name of each operation type in fault plans and traces. Single-register and multi-register forms share a name."""

READ_KINDS = frozenset((READ, READ_REGION, READ_RANGE))
"""The operation types that do not modify a memory."""

LOCAL_STEP_KINDS = READ_KINDS | {WRITE, WRITE_RANGE}
"""The operation types that are *local steps* (no delay) if a process runs them on the memory that it owns.

A process owns a memory only in a shared-memory graph. The other types go through the NIC even for the process's own
memory, because NIC atomics and CPU atomics are generally not atomic with respect to each other (IBV_ATOMIC_HCA).
"""

OPERATION_DELAYS = 2


def map_stored_values(kind: Kind, argument: Any, change: Callable[[Any], Any]) -> Any:
    """Return an operation's argument with ``change`` applied to each value that the operation may store."""
    if kind is WRITE:
        return change(argument)
    if kind is WRITE_RANGE:
        return tuple(map(change, argument))
    if kind is COMPARE_AND_SWAP:
        return argument[0], change(argument[1])
    return argument


class Operation(Completion[Any]):
    """One memory operation in flight. Awaiting it returns the memory's response.

    Attributes:
        argument: the value to write, the new permission, or the pair (expected, new) of a compare-and-swap. For a range
            operation, which starts at ``register``, it is the number of registers to read or the values to write.
        number: the operation's sequence number within its process, assigned from 1 in the order of issue.
    """

    __slots__ = ("argument", "kind", "memory", "number", "region", "register", "task")

    def __init__(
        self,
        process: Scheduler,
        kind: Kind,
        memory: int,
        region: str,
        register: int,
        argument: Any,
        task: Task[Any],
    ) -> None:
        self.process = process
        self.done = False
        self.waiter = None
        self.kind = kind
        self.memory = memory
        self.region = region
        self.register = register
        self.argument = argument
        self.task = task
        self.depth = task.depth
        self.number = 0

    def waiting_for(self) -> str:
        return self.process.describe_wait(1, [self])

    def awaited_memory(self) -> int:
        return self.memory
