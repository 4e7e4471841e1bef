"""Maps the ranks of a `Group` to the process ids that its memories and permissions use.

A participant may join on any of the group's nodes, so each rank has one process id per node. Only one of them is
expected to be alive at a time.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from rayrdma.model.errors import require_integer
from rayrdma.model.permissions import LegalChange, Permission
from rayrdma.model.regions import Region


@dataclass(frozen=True)
class Ranks:
    """The mapping between a group's ranks and process ids, where ``process = node index * count + rank``.

    Attributes:
        count: the number of ranks.
        machines: the number of nodes on which participants can join.
    """

    count: int
    machines: int

    def __post_init__(self) -> None:
        require_integer(self.count, "the number of processes of a group", least=1)

    def rank_of(self, process: int) -> int:
        """Return the rank that a process id belongs to."""
        return process % self.count

    def permission(self, ranks: Permission) -> Permission:
        """Translate a permission given in ranks into one for those ranks' process ids on all nodes."""

        def everywhere(some: Iterable[int]) -> list[int]:
            return [machine * self.count + rank for machine in range(self.machines) for rank in some]

        return Permission(everywhere(ranks.read), everywhere(ranks.write), everywhere(ranks.readwrite))

    def region(self, region: Region) -> Region:
        """Return ``region`` with its permission and permission-change policy translated from ranks to process ids."""
        if self.machines == 1:
            return region
        policy = _ByRank(region.legal_change, self.count)
        return replace(region, permission=self.permission(region.permission), legal_change=policy)


@dataclass(frozen=True)
class _ByRank:
    """Adapts a permission-change policy written for ranks, so that memories can call it with process ids."""

    policy: LegalChange
    count: int

    def __call__(self, process: int, region: str, old: Permission, new: Permission) -> bool:
        return self.policy(process % self.count, region, self._ranks(old), self._ranks(new))

    def _ranks(self, permission: Permission) -> Permission:
        sets = permission.read, permission.write, permission.readwrite
        return Permission(*({process % self.count for process in some} for some in sets))
