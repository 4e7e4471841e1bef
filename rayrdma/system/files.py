"""Replaces a file atomically, so that a reader never sees a part of it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def replacing(path: Path, writer: str = "") -> Iterator[Path]:
    """Yield the path of a hidden draft, and rename it to ``path`` unless the block raises. Nothing is synced.

    Args:
        writer: a name for this writer, if others may replace the file at the same time. Without one, the next write
            reuses the draft that a killed process has left.
    """
    draft = path.with_name(f".{path.name}.unfinished{writer}")
    try:
        yield draft
        draft.replace(path)
    except BaseException:
        with suppress(OSError):
            draft.unlink()
        raise
