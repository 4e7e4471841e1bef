"""Tells whether the garbage collector is running on this thread, in a process that runs methods.

There it also finalizes the generators and objects of an actor's discarded copies, which must not do any I/O.
"""

from __future__ import annotations

from _thread import _local
from collections.abc import Iterator
from functools import partial
from types import ModuleType

from rayrdma.framework.determinism.patches import Patch
from rayrdma.framework.determinism.reference_counts import record_collection


class _Collector(_local):
    is_running = False


collector = _Collector()


def _on_collection(phase: str, info: object) -> None:
    collector.is_running = phase == "start"
    record_collection(collector.is_running)


def gc_patches(gc: ModuleType) -> Iterator[Patch]:
    """Yield the patch that keeps `collector` and the `reference_counts` up to date."""
    yield Patch(partial(gc.callbacks.append, _on_collection), partial(gc.callbacks.remove, _on_collection))
