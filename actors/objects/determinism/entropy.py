"""The operating system's randomness inside a command, or inside a read that a move will repeat.

Redirecting ``os.urandom`` also covers `secrets`, ``uuid4``, ``SystemRandom`` and NumPy's unseeded generators.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from importlib import import_module
from types import ModuleType
from typing import Any

from rayrdma.actors.objects.determinism.in_place import find_builtin, redirect, redirect_code
from rayrdma.actors.objects.determinism.patches import Patch, replace_attribute
from rayrdma.actors.objects.determinism.sources import KEY_BYTES, RANDOM_CALLERS, Sources, sources_of
from rayrdma.replication.state_machine.context import current_context

_GREGORIAN_TO_UNIX = 0x01B21DD213814000
"""The time from the epoch of version 1 UUIDs to 1970, in their unit of 100 ns."""
_MULTICAST_BIT = 1 << 40
"""Marks the node field of a UUID as random, and not a network card's address."""


def _keyed_sources() -> Sources | None:
    if (context := current_context(None)) is None or not (context.moment.key or context.execution.read_key):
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
    """Yield the patch for ``uuid1``, which would use the host's address and the process's previous timestamp."""
    time_ns = import_module("time").time_ns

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
        return globals()["_rayrdma_replacement"](node, clock_seq)

    yield from redirect_code(uuid.uuid1, uuid1, wrap)
