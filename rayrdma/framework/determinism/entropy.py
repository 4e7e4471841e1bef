"""The operating system's randomness inside a command, or inside a read that a move will repeat.

Redirecting ``os.urandom`` also covers `secrets`, ``uuid4``, ``SystemRandom`` and NumPy's unseeded generators.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from importlib import import_module
from types import ModuleType
from typing import Any

from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.determinism.in_place import find_builtin, redirect, redirect_code
from rayrdma.framework.determinism.patches import Patch, replace_attribute
from rayrdma.framework.determinism.sources import (
    KEY_BYTES,
    RANDOM_CALLERS,
    Sources,
    has_logged_sources,
    sources_of,
)

_GREGORIAN_TO_UNIX = 0x01B21DD213814000
"""The time from the epoch of version 1 UUIDs to 1970, in their unit of 100 ns."""
_MULTICAST_BIT = 1 << 40
"""Marks the node field of a UUID as random, and not a network card's address."""


def _keyed_sources() -> Sources | None:
    if (context := current_context(None)) is None or not has_logged_sources(context):
        return None
    return sources_of(context) if RANDOM_CALLERS.is_method_calling() else None


def _urandom(real: Callable[..., bytes]) -> Callable[..., bytes]:
    def urandom(size: int, /) -> bytes:
        if (sources := _keyed_sources()) is None or operator.index(size) < 0:
            return real(size)
        return sources.entropy(operator.index(size))

    return urandom


def os_patches(posix: ModuleType) -> Iterator[Patch]:
    """Yield the patch for ``os.urandom``."""
    yield from redirect(find_builtin(posix, "urandom"), _urandom)


def unseeded_generator_patches(_random: ModuleType) -> Iterator[Patch]:
    """Yield the patch for ``random.Random()``, whose C base class reads the system's randomness directly."""
    real = _random.Random.seed

    def seed(self: Any, n: Any = None, /) -> None:
        if n is None and (sources := _keyed_sources()) is not None:
            n = int.from_bytes(sources.entropy(KEY_BYTES), "big")
        real(self, n)

    yield replace_attribute(_random.Random, "seed", seed)


def uuid_patches(uuid: ModuleType) -> Iterator[Patch]:
    """Yield the patches for the ids that would depend on the host's address or on the process's previous id."""
    time_ns = import_module("time").time_ns
    yield from _uuid1_patches(uuid, time_ns)
    if hasattr(uuid, "uuid7"):  # from Python 3.14
        yield from _uuid6_patches(uuid)
        yield from _uuid7_patches(uuid, time_ns)


def _uuid1_patches(uuid: ModuleType, time_ns: Callable[[], int]) -> Iterator[Patch]:
    def wrap(real: Callable[..., Any]) -> Callable[..., Any]:
        def replacement(node: int | None, clock_seq: int | None) -> Any:
            if (sources := _keyed_sources()) is None:
                return real(node, clock_seq)
            drawn = int.from_bytes(sources.entropy(8), "big")
            node = drawn >> 16 | _MULTICAST_BIT if node is None else node
            sequence = (drawn if clock_seq is None else clock_seq) & 0x3FFF
            stamp = time_ns() // 100 + _GREGORIAN_TO_UNIX
            stamp_fields = stamp & 0xFFFF_FFFF, stamp >> 32 & 0xFFFF, stamp >> 48 & 0x0FFF
            return uuid.UUID(fields=(*stamp_fields, sequence >> 8, sequence & 0xFF, node), version=1)

        return replacement

    def uuid1(node: Any = None, clock_seq: Any = None) -> Any:
        return globals()["_rayrdma_uuid1"](node, clock_seq)

    yield from redirect_code(uuid.uuid1, uuid1, wrap)


def _uuid6_patches(uuid: ModuleType) -> Iterator[Patch]:
    def wrap(real: Callable[..., Any]) -> Callable[..., Any]:
        def replacement(node: int | None, clock_seq: int | None) -> Any:
            if _keyed_sources() is None:
                return real(node, clock_seq)
            first = uuid.uuid1(node, clock_seq)  # version 6 has the same fields, with the timestamp's high bits first
            stamp_bits = first.time >> 12 << 16 | first.time & 0xFFF
            return uuid.UUID(int=stamp_bits << 64 | first.int & (1 << 64) - 1, version=6)

        return replacement

    def uuid6(node: Any = None, clock_seq: Any = None) -> Any:
        return globals()["_rayrdma_uuid6"](node, clock_seq)

    yield from redirect_code(uuid.uuid6, uuid6, wrap)


def _uuid7_patches(uuid: ModuleType, time_ns: Callable[[], int]) -> Iterator[Patch]:
    def wrap(real: Callable[[], Any]) -> Callable[[], Any]:
        def replacement() -> Any:
            if (sources := _keyed_sources()) is None:
                return real()
            # The 20 bits of nanoseconds take the place of the process's counter, so that later ids are still larger.
            milliseconds, nanoseconds = divmod(time_ns(), 10**6)
            stamp_bits = milliseconds << 80 | nanoseconds >> 8 << 64 | (nanoseconds & 0xFF) << 54
            return uuid.UUID(int=stamp_bits | int.from_bytes(sources.entropy(7), "big") >> 2, version=7)

        return replacement

    def uuid7() -> Any:
        return globals()["_rayrdma_uuid7"]()

    yield from redirect_code(uuid.uuid7, uuid7, wrap)
