"""The run folder, ``<storage>/<name>/<time>/``, and the ``latest`` symlink next to it.

The folder never ends up half-written: each file is either replaced atomically or grows by whole rounds, and ``latest``
points to a folder only after its result is written. An interrupted run keeps its completed rounds.
"""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from rayrdma.model.errors import NotWritten, UsageError
from rayrdma.system.files import replacing

LATEST = "latest"


class RunFolder:
    """A newly created directory for the output of one run.

    Args:
        storage: the root directory of all run folders.
        name: the name of the protocol or study. Runs with the same name share a parent directory.
    Raises:
        NotWritten: the directory cannot be created.
        UsageError: ``storage`` is a URI.
    """

    def __init__(self, storage: Path | str, name: str) -> None:
        parent = local_output_path(storage) / re.sub(r"[^\w.-]+", "-", name).strip(".-")
        with _writing(parent):
            parent.mkdir(parents=True, exist_ok=True)
            self.path = _make_unique(parent, time.strftime("%Y%m%d-%H%M%S"))

    def write(self, file: str, content: bytes | Iterable[bytes]) -> None:
        """Write a file atomically, whole or from pieces, replacing any previous content."""
        path = self.path / file
        with _writing(path), replacing(path) as draft, draft.open("wb") as stream:
            stream.writelines([content] if isinstance(content, bytes) else content)

    def append(self, file: str, content: bytes) -> None:
        """Append to a file, creating it if necessary."""
        path = self.path / file
        with _writing(path), path.open("ab") as stream:
            stream.write(content)

    def truncate(self, file: str, size: int) -> None:
        """Truncate a file to ``size`` bytes, which drops any partial write left by an interruption."""
        path = self.path / file
        with _writing(path), path.open("ab") as stream:
            stream.truncate(size)

    def remove(self, file: str) -> None:
        """Remove a file if it exists."""
        path = self.path / file
        with _writing(path):
            path.unlink(missing_ok=True)

    def mark_latest(self) -> None:
        """Point the ``latest`` symlink at this folder, atomically."""
        link = self.path.parent / LATEST
        with _writing(link), replacing(link, writer=self.path.name) as draft:
            draft.symlink_to(self.path.name)


def local_output_path(path: Path | str) -> Path:
    """Return the path of a directory or file to write.

    Raises:
        UsageError: it is a URI, which would silently become a local directory with a name such as ``s3:``.
    """
    # `Path` drops the second slash. The message quotes only the scheme, because the rest may hold credentials.
    if scheme := re.match(r"([A-Za-z][A-Za-z0-9+]+):(/|$)", str(path)):
        raise UsageError(
            f"output cannot be written to a URI ({scheme[1]}://...); pass a local path, and upload the files afterwards"
        )
    return Path(path)


def full_path(folder: str, file: str = "") -> str:
    """Return a path as commands print it: quoted for a shell, and absolute, because Ray chooses a job's directory."""
    return shlex.quote(str(Path(folder, file).absolute()))


def _make_unique(parent: Path, name: str) -> Path:
    attempt = 1
    while True:
        path = parent / (name if attempt == 1 else f"{name}-{attempt}")
        try:
            path.mkdir()  # atomic: if two runs start in the same second, one gets the next suffix
            return path
        except FileExistsError:
            attempt += 1


@contextmanager
def _writing(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise NotWritten(
            f"cannot write {path.absolute()}: {error.strerror}; choose another directory with --out, or free disk space"
        ) from error
