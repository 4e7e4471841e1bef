"""The files that `rayrdma.replication.epochs` asks for, in a folder or in a bucket.

In a folder a stream is one file that grows; in a bucket each of its pieces is an object of its own.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol, TypeVar
from uuid import uuid4

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.epochs import Append, Delete, Epochs, Get, List, Operation, Put, Steps

from .storage_pieces import piece_of, pieces_in

T = TypeVar("T")
_EPOCH = re.compile(r"\d{8}")
ROOM = 1 << 16
"""Bytes that a stream takes from the disk at once: what is added then waits half as long, for no file has to grow."""
ABANDONED = 600.0
"""Seconds without a change after which the writer of an unfinished file counts as dead."""


class StorageProblem(EnvironmentProblem):
    """The storage can not be reached, or takes nothing."""


class StorageFiles(Protocol):
    """Where the files lie."""

    def carry_out(self, operation: Operation) -> Any:
        """Carry out one operation. Raises StorageProblem."""

    def names(self) -> list[str] | None:
        """The names of all that lies there; None: there is no such folder."""


def files_in(place: str) -> StorageFiles:
    """Those in a folder, or at a URI as ``s3://bucket/folder``."""
    return Bucket(place) if "://" in place else Folder(Path(place))


def run(files: StorageFiles, steps: Steps[T]) -> T:
    """Carry out all steps, one after the other."""
    go_on = partial(steps.send, None)
    while True:
        try:
            operation = go_on()
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        try:
            go_on = partial(steps.send, files.carry_out(operation))
        except EnvironmentProblem as error:
            go_on = partial(steps.throw, error)


class Folder:
    """On a disk that this machine has. What is written is there after a loss of power."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stream: tuple[str, int] = "", -1  # the one that was added to last, open
        self._end = self._room = 0  # of its pieces, and of the file

    def carry_out(self, operation: Operation) -> Any:
        """Carry out one operation."""
        try:  # each stored call comes here twice, and `_problems` takes longer
            match operation:
                case Append(name, data):
                    self._append(name, data)
                case Epochs():
                    return [int(name) for name in _names(self._path) if _EPOCH.fullmatch(name)]
                case List(epoch):
                    return [f"{epoch:08}/{name}" for name in _names(self._path / f"{epoch:08}")]
                case Get(name):
                    try:
                        return pieces_in((self._path / name).read_bytes())
                    except FileNotFoundError:
                        return None
                case Put(name, data):
                    self._put(self._path / name, data)
                case Delete(name):
                    (self._path / name).unlink(missing_ok=True)
                    _remove_empty((self._path / name).parent)
        except (OSError, ValueError) as error:
            raise _problem(self._path, error) from error
        return None

    def names(self) -> list[str] | None:
        """The names of all that lies there; None: there is no such folder."""
        with _problems(self._path):
            return _names(self._path) if self._path.is_dir() else None

    def _put(self, path: Path, data: bytes) -> None:
        _make(path.parent)
        new = path.with_name(f"{uuid4().hex}.new")
        try:
            with new.open("xb") as file:
                file.write(piece_of(data))
                file.flush()
                os.fsync(file.fileno())
            new.rename(path)
        except BaseException:
            new.unlink(missing_ok=True)
            _remove_empty(path.parent)
            raise
        _sync(path.parent)
        for left in path.parent.glob(f"{'[0-9a-f]' * 32}.new"):
            with suppress(FileNotFoundError):
                if left.stat().st_mtime < time.time() - ABANDONED:
                    left.unlink()

    def _append(self, name: str, data: bytes) -> None:
        if self._stream[0] != name:
            self.close()
            path = self._path / name
            _make(path.parent)
            self._stream = name, os.open(path, os.O_CREAT | os.O_WRONLY, 0o600)
            self._end = self._room = os.lseek(self._stream[1], 0, os.SEEK_END)
            _sync(path.parent)
        file, piece = self._stream[1], piece_of(data)
        end = self._end + len(piece)
        try:
            if end > self._room:
                os.posix_fallocate(file, self._end, len(piece) + ROOM)
                self._room = end + ROOM
            written = 0
            while written < len(piece):
                written += os.pwrite(file, piece[written:], self._end + written)
            os.fdatasync(file)
        except OSError:  # as on a full disk: what is half there would hide what follows
            os.ftruncate(file, self._end)
            self._room = self._end
            if not self._end:  # whoever tries again takes another name
                self.close()
                (self._path / name).unlink(missing_ok=True)
            raise
        self._end = end

    def close(self) -> None:
        """Let go of the stream."""
        if self._stream[1] >= 0:
            os.ftruncate(self._stream[1], self._end)
            os.close(self._stream[1])
            self._stream = "", -1

    def __del__(self) -> None:
        self.close()  # else nobody could unmount the disk


def _names(folder: Path) -> list[str]:
    try:
        return os.listdir(folder)
    except FileNotFoundError:
        return []


def _remove_empty(folder: Path) -> None:
    with suppress(OSError):  # there is something in it
        folder.rmdir()


def _make(folder: Path) -> None:
    if not folder.exists():
        _make(folder.parent)
        with suppress(FileExistsError):  # somebody was as quick
            folder.mkdir(mode=0o700)
        _sync(folder.parent)


def _sync(folder: Path) -> None:
    """Wait until the names in a folder are on the disk."""
    file = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(file)
    finally:
        os.close(file)


class Bucket:
    """Whatever `pyarrow.fs` reaches. An object that can be seen there is whole."""

    def __init__(self, uri: str) -> None:
        from pyarrow import fs  # it takes a while, and few objects need it

        try:
            self._files, self._path = fs.FileSystem.from_uri(uri)
        except (OSError, ValueError) as error:
            raise UsageError(
                f"{uri!r} is no place for the state of objects: {_reason(error)}; "
                "give a folder, or a bucket as in s3://bucket/folder"
            ) from error
        self._select = partial(fs.FileSelector, allow_not_found=True)
        self._parts: dict[str, int] = {}  # that this process has written, of each stream

    def carry_out(self, operation: Operation) -> Any:
        """Carry out one operation."""
        with _problems(self._path):
            match operation:
                case Epochs():
                    return [int(name) for name in self._names(self._path) if _EPOCH.fullmatch(name)]
                case List(epoch):
                    return sorted(
                        {f"{epoch:08}/{name.partition('+')[0]}" for name in self._names(f"{self._path}/{epoch:08}")}
                    )
                case Get(name):
                    return self._get(name)
                case Put(name, data):
                    self._put(name, data)
                case Append(name, data):
                    number = self._parts.get(name, 0) + 1
                    self._put(f"{name}+{number:08}", data)
                    self._parts[name] = number
                case Delete(name):
                    for part in self._parts_of(name):
                        with suppress(FileNotFoundError):
                            self._files.delete_file(part)
        return None

    def names(self) -> list[str] | None:
        """The names of all that lies there; None: there is no such folder."""
        with _problems(self._path):
            found = self._files.get_file_info(self._path).type.name != "NotFound"
            return self._names(self._path) if found else None

    def _names(self, folder: str) -> list[str]:
        return [info.base_name for info in self._files.get_file_info(self._select(folder))]

    def _parts_of(self, name: str) -> list[str]:
        folder, _, own = f"{self._path}/{name}".rpartition("/")
        return sorted(f"{folder}/{each}" for each in self._names(folder) if each.partition("+")[0] == own)

    def _get(self, name: str) -> list[bytes | None] | None:
        parts = []
        for part in self._parts_of(name):
            with suppress(FileNotFoundError), self._files.open_input_stream(part, compression=None) as stream:
                parts.append(stream.read())
        return pieces_in(b"".join(parts)) if parts else None

    def _put(self, name: str, data: bytes) -> None:
        folder, _, _ = name.rpartition("/")
        self._files.create_dir(f"{self._path}/{folder}")
        with self._files.open_output_stream(f"{self._path}/{name}") as stream:
            stream.write(piece_of(data))


@contextmanager
def _problems(where: Any) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        raise _problem(where, error) from error


def _problem(where: Any, error: Exception) -> StorageProblem:
    return StorageProblem(f"the storage {where} does not work: {_reason(error)}")


def _reason(error: Exception) -> str:
    """What went wrong, in one line, without the words that pyarrow puts around it."""
    number = getattr(error, "errno", None)
    return os.strerror(number) if number else str(error).partition("\n")[0]
