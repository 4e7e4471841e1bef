"""Implements `Membership.process`, the register operations of a `Group`.

Normally the registers live on the group's memories. With ``store_registers=True`` the memories are simulated in the
group's replicated state instead, so that the registers are written to storage and outlive the cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from rayrdma.actors.replicated.api.joined import Joined
from rayrdma.actors.replicated.primitives.collections import Agreements
from rayrdma.actors.replicated.primitives.ranks import Ranks
from rayrdma.actors.replicated.replica.runner import LocalReplica
from rayrdma.model.errors import NoSuchRegister
from rayrdma.model.memory import Memory
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ_KINDS, READ_RANGE, WRITE_RANGE, Kind
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region


class Registers:
    """Blocking versions of the single-memory operations of `rayrdma.Process`, such as ``read`` and ``write``.

    Args:
        operate: executes one operation, given its `Kind` and its arguments.
    """

    def __init__(self, operate: Callable[..., Any]) -> None:
        self._operate = operate

    def __getattr__(self, operation: str) -> Callable[..., Any]:
        names = [kind.name.lower() for kind in Kind]
        if operation not in names:
            raise AttributeError(f"there is no register operation {operation!r}. Use one of: {', '.join(names)}")
        return partial(self._operate, Kind[operation.upper()])


def memory_backed_registers(replica: LocalReplica, ranks: Ranks) -> Registers:
    """Return a `Registers` that operates directly on the group's memories.

    Permissions in the arguments are translated from ranks to process ids.
    """

    def operate(kind: Kind, *arguments: Any) -> Any:
        *others, last = arguments
        if isinstance(last, Permission):
            last = ranks.permission(last)
        return replica.calls.run_memory_operation(kind.name.lower(), *others, last)

    return Registers(operate)


def log_backed_registers(joined: Joined, rank: int) -> Registers:
    """Return a `Registers` that executes each operation as a call to the group's `StoredGroup` state."""

    def operate(kind: Kind, *arguments: Any) -> Any:
        return (joined.look if kind in READ_KINDS else joined.operate)(rank, kind, *arguments)

    return Registers(operate)


class StoredGroup(Agreements):
    """The replicated state of a group with ``store_registers=True``: the agreed values, plus simulated memories."""

    def __init__(self, memories: int, regions: tuple[Region, ...]) -> None:
        super().__init__()
        self.memories = [Memory(regions) for _ in range(memories)]

    def look(self, rank: int, kind: Kind, memory: int, region: str, *arguments: Any) -> Any:
        """Execute a read operation.

        The group declares this method read-only, so unlike `operate` it skips the log.
        """
        return self.operate(rank, kind, memory, region, *arguments)

    def operate(self, rank: int, kind: Kind, memory: int, region: str, *arguments: Any) -> Any:
        """Apply an operation to a region of one simulated memory on behalf of ``rank``, and return its outcome.

        Raises:
            NoSuchRegister: the region or a register does not exist.
        """
        regions = self.memories[memory].regions
        if region not in regions:
            raise NoSuchRegister(f"there is no region {region!r}; the group has {', '.join(regions) or 'none'}")
        first, *rest = (0, *arguments) if kind is CHANGE_PERMISSION else arguments or (0,)
        argument: Any = tuple(rest) if kind is COMPARE_AND_SWAP else rest[0] if rest else None
        count = argument if kind is READ_RANGE else len(argument) if kind is WRITE_RANGE else 1
        for register in first, first + count - 1:
            regions[region].region.check_register(register)
        return self.memories[memory].apply(rank, kind, region, first, argument)
