"""Runs the operations of `rayrdma.storage.journal` on a folder or a bucket."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, Protocol, TypeVar
from urllib.parse import unquote

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.storage.bucket import Bucket
from rayrdma.storage.errors import StorageProblem
from rayrdma.storage.folder import Folder
from rayrdma.storage.operations import Operation, Steps

__all__ = ["Bucket", "Folder", "StorageFiles", "StorageProblem", "files_in", "local_path", "run"]

T = TypeVar("T")
_LOCAL_PREFIXES = "file:///", "local:///", "file://localhost/"


class StorageFiles(Protocol):
    """The files of one actor. An instance must be used by one thread at a time."""

    def carry_out(self, operation: Operation) -> Any:
        """Execute one operation. Raises StorageProblem."""

    def names(self) -> list[str] | None:
        """Return the names of the entries at the top level, or None if there is no such folder."""


def local_path(place: str) -> Path | None:
    """Return the folder that a path or a ``file://`` URI names, or None for a bucket."""
    if "://" not in place:
        return Path(place)
    for prefix in _LOCAL_PREFIXES:
        if place.lower().startswith(prefix):
            return Path("/", unquote(place[len(prefix) :].partition("?")[0]))
    return None


def files_in(place: str) -> StorageFiles:
    """Open a folder, or a URI such as ``s3://bucket/folder``."""
    return Bucket(place) if (path := local_path(place)) is None else Folder(path)


def run(files: StorageFiles, steps: Steps[T]) -> T:
    """Execute all steps in order. A storage error is raised inside the generator, so that it can clean up."""
    resume = partial(steps.send, None)
    while True:
        try:
            operation = resume()
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        try:
            resume = partial(steps.send, files.carry_out(operation))
        except EnvironmentProblem as error:
            resume = partial(steps.throw, error)
