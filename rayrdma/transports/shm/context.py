"""The context: a buffer that tells the C functions who accesses which regions, and receives what they read.

A *region* is a group of registers with one access permission, inside a shared-memory file. An *instance* is one run of
a protocol. Instances are numbered, and successive ones reuse the same regions.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

from . import compiled, words
from .layout import RegionLayout


def new_context(regions: Sequence[int], layout: RegionLayout, process: int, instance: int) -> bytearray:
    """Return a context for one process and instance. ``regions`` holds the region's address in each memory."""
    context = bytearray(words.RESULT + words.PERMISSION_HEADER + layout.buffer_stride)
    struct.pack_into(
        f"<{4 + len(regions)}q", context, 0, process, instance, layout.register_bytes, len(regions), *regions
    )
    return context


def start(context: bytearray, instance: int) -> None:
    """Tag this context's further operations with ``instance``, the number of the protocol run they belong to."""
    struct.pack_into("<q", context, words.INSTANCE, instance)


class CurrentPermission(NamedTuple):
    """A region's permission, as one process has read it."""

    word: int
    """The permission's version word. Comparing it later shows whether the permission has changed."""
    instance: int
    answered: int
    """1 if the memory is alive, and 0 if it has crashed."""
    rights: bytes


def read_permission(context: bytearray) -> CurrentPermission:
    """Return the permission that is currently in force in the context's first memory."""
    found = compiled.read_permission(context)
    word, instance, answered = struct.unpack_from("<qqq", found)
    return CurrentPermission(word, instance, answered, found[words.PERMISSION_HEADER :])
