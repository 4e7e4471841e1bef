"""The registers of a group: on its memories, or in its log, where they outlive all of them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from rayrdma.actors.objects.api.joined import Joined
from rayrdma.actors.objects.primitives.collections import Agreements
from rayrdma.actors.objects.primitives.ranks import Ranks
from rayrdma.actors.objects.replica.runner import LocalReplica
from rayrdma.model.errors import NoSuchRegister
from rayrdma.model.memory import Memory
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ_RANGE, READS, WRITE_RANGE, Kind
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region


class Registers:
    """The operations of `rayrdma.Process` on one memory each, for code that does not await.

    Args:
        operate: carries out one, given its kind and arguments.
    """

    def __init__(self, operate: Callable[..., Any]) -> None:
        self._operate = operate

    def __getattr__(self, operation: str) -> Callable[..., Any]:
        names = [kind.name.lower() for kind in Kind]
        if operation not in names:
            raise AttributeError(f"there is no operation {operation!r}; there are {', '.join(names)}")
        return partial(self._operate, Kind[operation.upper()])


def on_memories(replica: LocalReplica, ranks: Ranks) -> Registers:
    """Those that the memories of the group hold."""

    def operate(kind: Kind, *arguments: Any) -> Any:
        *others, last = arguments
        if isinstance(last, Permission):
            last = ranks.permission(last)
        return replica.calls.operate(kind.name.lower(), *others, last)

    return Registers(operate)


def in_log(joined: Joined, rank: int) -> Registers:
    """Those of a `StoredGroup`."""

    def operate(kind: Kind, *arguments: Any) -> Any:
        return (joined.look if kind in READS else joined.operate)(rank, kind, *arguments)

    return Registers(operate)


class StoredGroup(Agreements):
    """The state of a group whose registers are stored: its memories are part of it."""

    def __init__(self, memories: int, regions: tuple[Region, ...]) -> None:
        super().__init__()
        self.memories = [Memory(regions) for _ in range(memories)]

    def look(self, rank: int, kind: Kind, memory: int, region: str, *arguments: Any) -> Any:
        """Read."""
        return self.operate(rank, kind, memory, region, *arguments)

    def operate(self, rank: int, kind: Kind, memory: int, region: str, *arguments: Any) -> Any:
        """Let an operation of a rank take effect."""
        there = self.memories[memory].regions
        if region not in there:
            raise NoSuchRegister(f"there is no region {region!r}; the group has {', '.join(there) or 'none'}")
        first, *rest = (0, *arguments) if kind is CHANGE_PERMISSION else arguments or (0,)
        argument: Any = tuple(rest) if kind is COMPARE_AND_SWAP else rest[0] if rest else None
        count = argument if kind is READ_RANGE else len(argument) if kind is WRITE_RANGE else 1
        for register in first, first + count - 1:
            there[region].region.check_register(register)
        return self.memories[memory].apply(rank, kind, region, first, argument)
