"""Runs the storage operations of `rayrdma.framework.storage.operations` on a directory or a bucket."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol, TypeVar
from urllib.parse import unquote

from rayrdma.framework.storage.bucket import Bucket
from rayrdma.framework.storage.errors import StorageProblem
from rayrdma.framework.storage.folder import Folder
from rayrdma.framework.storage.operations import Operation, Steps
from rayrdma.model.errors import EnvironmentProblem

__all__ = [
    "Bucket",
    "Folder",
    "StorageFiles",
    "StorageProblem",
    "open_storage_files",
    "local_path",
    "run_storage_steps",
]

T = TypeVar("T")
_LOCAL_PREFIXES = "file:///", "local:///", "file://localhost/"


class StorageFiles(Protocol):
    """The stored files of one actor. An instance must be used by one thread at a time."""

    def execute(self, operation: Operation) -> Any:
        """Execute one storage operation and return its result. Raise `StorageProblem` if it fails."""

    def list_entries(self) -> list[str] | None:
        """Return the names of the entries at the top level, or None if the directory does not exist."""


def local_path(location: str) -> Path | None:
    """Return the directory that a path or a ``file://`` URI names, or None if the URI names a bucket."""
    if "://" not in location:
        return Path(location)
    for prefix in _LOCAL_PREFIXES:
        if location.lower().startswith(prefix):
            return Path("/", unquote(location[len(prefix) :].partition("?")[0]))
    return None


def open_storage_files(location: str) -> StorageFiles:
    """Open the files in a directory, or below a bucket URI such as ``s3://bucket/folder``."""
    return Bucket(location) if (path := local_path(location)) is None else Folder(path)


def run_storage_steps(files: StorageFiles, steps: Steps[T]) -> T:
    """Execute each operation that a generator yields, send it the result, and return the generator's value.

    A storage error is raised inside the generator, so that it can clean up.
    """
    resume: Callable[[Any], Operation] = steps.send
    outcome: Any = None
    while True:
        try:
            operation = resume(outcome)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        try:
            resume, outcome = steps.send, files.execute(operation)
        except EnvironmentProblem as error:
            resume, outcome = steps.throw, error
