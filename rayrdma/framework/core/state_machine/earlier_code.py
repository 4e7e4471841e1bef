"""The part of an outbox that keeps an earlier version's code while its calls and messages to Ray are pending.

A call has no record of its version, and belongs to the present one unless an upgrade has listed it here. So only
upgrades cost anything.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, TypeAlias

JOB_CODE = b""
"""Stands for the modules of the Ray job, which the calls in the snapshots of releases up to 0.3.0 import."""

NamesByCode: TypeAlias = dict[bytes, list[str]]


@dataclass(frozen=True)
class ShippedVersions:
    """A `VersionLoader`, or a pool's `ClassLoader`, whose versions have shipped modules.

    Attributes:
        check_results: implements `ActorMachine.check_results`, which needs the modules' source.
        check_versions: raises UsageError if an upgrade between two encoded versions was prepared for another one, or
            if this node lacks one of its data files.
        first: the encoded code for which a stand-alone actor's empty version stands until the next restore.
    """

    load: Callable[..., type]
    check_results: Callable[..., None]
    check_versions: Callable[[bytes, bytes], None]
    first: bytes = JOB_CODE

    def __call__(self, *arguments: Any) -> type:
        return self.load(*arguments)


class EarlierCode:
    """The encoded code of each call or message that was pending during an upgrade, by its name."""

    __slots__ = ("_by_name",)

    def __init__(self, stored: NamesByCode) -> None:
        self._by_name = {name: code for code, names in stored.items() for name in names}

    def find(self, name: str) -> bytes | None:
        """Return the code of a pending call or message, or None if that is the actor's present code."""
        return self._by_name.get(name)

    def assign(self, pending: Iterable[str], code: bytes) -> None:
        """Assign code to those of the pending names that have none yet, and forget all other names."""
        self._by_name = {name: self._by_name.get(name, code) for name in pending}

    def forget_finished(self, is_pending: Callable[[str], bool]) -> None:
        """Forget the names that are no longer pending, and with the last one its code."""
        self._by_name = {name: code for name, code in self._by_name.items() if is_pending(name)}

    def grouped(self) -> NamesByCode:
        """Return the names by their code. Any thread may call this, because a change replaces the table."""
        grouped: NamesByCode = {}
        for name, code in self._by_name.items():
            grouped.setdefault(code, []).append(name)
        return grouped
