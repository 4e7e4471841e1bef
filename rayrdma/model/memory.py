"""The reference model of a memory: its registers, their permissions, and the effect of each operation.

The simulator applies operations to this model directly. The parity tests check that every transport behaves the same
way.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from .equality import swap_matches
from .operations import CHANGE_PERMISSION, READ, READ_RANGE, READ_REGION, WRITE, WRITE_RANGE, Kind
from .outcomes import ACK, NAK
from .permissions import Permission
from .regions import Region


class RegionState:
    """The state of one region in one memory: its current permission and its registers (None if never written)."""

    __slots__ = ("covers", "permission", "region", "registers")

    def __init__(self, region: Region) -> None:
        self.region = region
        self.covers = region.covers
        self.permission: Permission = region.permission
        self.registers: list[Any] = [None] * region.registers


class Memory:
    """The regions of one memory. A memory is never Byzantine, and crashes are modelled by the caller, not here."""

    __slots__ = ("regions",)

    def __init__(self, regions: Iterable[Region]) -> None:
        self.regions = {region.name: RegionState(region) for region in regions}

    def apply(self, process: int, kind: Kind, region: str, register: int, argument: Any) -> Any:
        """Apply an operation of ``process`` atomically and return the response.

        The permission is checked here, when the operation takes effect, and not when it was issued. An illegal
        permission change is ignored, and the response does not reveal that (P19, section 3).
        """
        state = self.regions[region]
        if state.covers:
            return self._read_view(process, kind, state.covers)
        permission = state.permission
        if kind is WRITE:
            if process not in permission.writers:
                return NAK
            state.registers[register] = argument
            return ACK
        if kind is WRITE_RANGE:
            if process not in permission.writers:
                return NAK
            state.registers[register : register + len(argument)] = argument
            return ACK
        if kind is CHANGE_PERMISSION:
            if state.region.legal_change(process, region, permission, argument):
                state.permission = argument
            return None
        if process not in permission.readers:
            return NAK
        if kind is READ_REGION:
            return tuple(state.registers)
        if kind is READ:
            return state.registers[register]
        if kind is READ_RANGE:
            return tuple(state.registers[register : register + argument])
        if process not in permission.writers:
            return NAK
        expected, new = argument
        old = state.registers[register]
        if swap_matches(old, expected):
            state.registers[register] = new
        return old

    def _read_view(self, process: int, kind: Kind, covers: tuple[str, ...]) -> Any:
        """Apply an operation to a view, a region that spans the regions named in ``covers``.

        A view supports only a whole-region read, by a process that may read every covered region. A permission change
        is ignored, and anything else returns NAK.
        """
        if kind is CHANGE_PERMISSION:
            return None
        if kind is not READ_REGION:
            return NAK
        values: list[Any] = []
        for name in covers:
            state = self.regions[name]
            if process not in state.permission.readers:
                return NAK
            values += state.registers
        return tuple(values)
