"""The ranks of a group on several machines: on each of them a rank is a process of its own, of which one lives."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from rayrdma.model.errors import whole
from rayrdma.model.permissions import LegalChange, Permission
from rayrdma.model.regions import Region


@dataclass(frozen=True)
class Ranks:
    """Those of a group. The processes of the first machine come first.

    Attributes:
        count: how many.
        machines: how many.
    """

    count: int
    machines: int

    def __post_init__(self) -> None:
        whole(self.count, "the number of processes of a group", least=1)

    def of(self, process: int) -> int:
        """The rank of a process."""
        return process % self.count

    def permission(self, ranks: Permission) -> Permission:
        """What these ranks may do, for their processes."""

        def everywhere(some: Iterable[int]) -> list[int]:
            return [machine * self.count + rank for machine in range(self.machines) for rank in some]

        return Permission(everywhere(ranks.read), everywhere(ranks.write), everywhere(ranks.readwrite))

    def region(self, region: Region) -> Region:
        """The same region, with permissions for processes."""
        if self.machines == 1:
            return region
        policy = _ByRank(region.legal_change, self.count)
        return replace(region, permission=self.permission(region.permission), legal_change=policy)


@dataclass(frozen=True)
class _ByRank:
    """A policy that is about ranks, for processes."""

    policy: LegalChange
    count: int

    def __call__(self, process: int, region: str, old: Permission, new: Permission) -> bool:
        return self.policy(process % self.count, region, self._ranks(old), self._ranks(new))

    def _ranks(self, permission: Permission) -> Permission:
        sets = permission.read, permission.write, permission.readwrite
        return Permission(*({process % self.count for process in some} for some in sets))
