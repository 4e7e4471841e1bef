"""Implements `Membership.process`, the register operations of a `Group`.

Normally the registers live on the group's memories. With ``store_registers=True`` the memories are simulated in the
group's replicated state instead, so that the registers are written to storage and outlive the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized
from typing import Any, NoReturn

from rayrdma.framework.api.joined import Joined
from rayrdma.framework.primitives.collections import Agreements
from rayrdma.framework.primitives.group_checks import (
    check_not_awaited,
    check_permission,
    check_value,
    require_memory,
    require_region,
    require_registers,
)
from rayrdma.framework.primitives.ranks import Ranks
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.model.errors import NoSuchRegister, UsageError, require_integer
from rayrdma.model.memory import Memory
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ_KINDS, READ_RANGE, WRITE_RANGE, Kind
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region


class Registers:
    """Blocking versions of the single-memory operations of `rayrdma.Process`, such as ``read`` and ``write``.

    Each method raises `UsageError` for an invalid argument, and `EnvironmentProblem` if the memory has crashed.

    Args:
        operate: executes one operation, given its `Kind` and its valid arguments.
        ranks, memories: how many of each the group has.
    """

    def __init__(self, operate: Callable[..., Any], ranks: int, memories: int, regions: Sequence[Region]) -> None:
        self._operate = operate
        self._ranks = ranks
        self._memories = memories
        self._regions = regions

    def read(self, memory: int, region: str, register: int) -> Any:
        """Return a register's value, None if it was never written, or NAK."""
        check_not_awaited("read")
        memory, declared = self._locate(memory, region)
        return self._operate(Kind.READ, memory, region, require_registers(declared, register))

    def read_region(self, memory: int, region: str) -> Any:
        """Return a tuple of the values of all registers of a region, or NAK."""
        check_not_awaited("read_region")
        memory, _ = self._locate(memory, region)
        return self._operate(Kind.READ_REGION, memory, region)

    def read_range(self, memory: int, region: str, first: int, count: int) -> Any:
        """Return a tuple of the values of ``count`` registers starting at ``first``, or NAK."""
        check_not_awaited("read_range")
        memory, declared = self._locate(memory, region)
        count = require_integer(count, "the number of registers to read", least=1)
        return self._operate(READ_RANGE, memory, region, require_registers(declared, first, count), count)

    def write(self, memory: int, region: str, register: int, value: Any) -> Any:
        """Write one register. Return ACK, or NAK if this rank may not write the region."""
        check_not_awaited("write")
        memory, declared = self._locate(memory, region)
        check_value(declared, value)
        return self._operate(Kind.WRITE, memory, region, require_registers(declared, register), value)

    def write_range(self, memory: int, region: str, first: int, values: Sequence[Any]) -> Any:
        """Write ``values`` to consecutive registers starting at ``first``. Return ACK or NAK."""
        check_not_awaited("write_range")
        memory, declared = self._locate(memory, region)
        if not isinstance(values, Sized) or len(values) == 0:
            raise UsageError(f"write_range() cannot write {values!r:.60}; pass a list of at least one value")
        first = require_registers(declared, first, len(values))
        for value in values:
            check_value(declared, value)
        return self._operate(WRITE_RANGE, memory, region, first, values)

    def compare_and_swap(self, memory: int, region: str, register: int, expected: Any, new: Any) -> Any:
        """Atomically write ``new`` if the register holds ``expected``. Return the old value or NAK."""
        check_not_awaited("compare_and_swap")
        memory, declared = self._locate(memory, region)
        check_value(declared, expected)
        check_value(declared, new)
        return self._operate(COMPARE_AND_SWAP, memory, region, require_registers(declared, register), expected, new)

    def change_permission(self, memory: int, region: str, permission: Permission) -> None:
        """Request a new permission, given in ranks. The memory ignores it unless the region's policy allows it."""
        check_not_awaited("change_permission")
        memory, _ = self._locate(memory, region)
        check_permission(permission, self._ranks)
        self._operate(CHANGE_PERMISSION, memory, region, permission)

    def _locate(self, memory: int, region: str) -> tuple[int, Region]:
        return require_memory(memory, self._memories), require_region(region, self._regions)

    def __getattr__(self, operation: str) -> NoReturn:
        names = ", ".join(kind.name.lower() for kind in Kind)
        raise AttributeError(f"there is no register operation {operation!r}. Use one of: {names}")


def memory_backed_registers(replica: LocalReplica, ranks: Ranks, spec: ActorSpec) -> Registers:
    """Return a `Registers` that operates directly on the group's memories.

    Permissions in the arguments are translated from ranks to process ids.
    """

    def operate(kind: Kind, *arguments: Any) -> Any:
        *others, last = arguments
        if isinstance(last, Permission):
            last = ranks.permission(last)
        return replica.calls.run_memory_operation(kind.name.lower(), *others, last)

    return Registers(operate, ranks.count, spec.memories, spec.regions)


def log_backed_registers(joined: Joined, rank: int, ranks: Ranks, state: StoredGroup) -> Registers:
    """Return a `Registers` that executes each operation as a call to the group's `StoredGroup` state.

    Args:
        state: a copy of that state, of any age. Only the declarations of its regions are read.
    """

    def operate(kind: Kind, *arguments: Any) -> Any:
        return (joined.look if kind in READ_KINDS else joined.operate)(rank, kind, *arguments)

    regions = [each.region for each in state.memories[0].regions.values()]
    return Registers(operate, ranks.count, len(state.memories), regions)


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
