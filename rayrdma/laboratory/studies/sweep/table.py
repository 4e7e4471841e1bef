"""A CSV file that grows by one durable row at a time, and the lock of the directory that holds it.

The file is the only record of what has been done. Each row is one line, and is complete once its line break is written.
"""

from __future__ import annotations

import csv
import fcntl
import io
import os
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Generic, TypeVar

import msgspec

from rayrdma.model.errors import NotWritten, UsageError

R = TypeVar("R", bound=msgspec.Struct)
LOCK = ".sweep-lock"
FORMULA_STARTS = "=", "+", "-", "@", "'"
"""A spreadsheet would evaluate a cell that starts so. Such text gets an apostrophe in front, as does an apostrophe."""

MISSING_VALUES = frozenset((
    "#N/A", "#N/A N/A", "#NA", "1.#IND", "1.#QNAN", "<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null",
))  # fmt: skip
"""pandas would read such text as a missing value, so it gets an apostrophe too."""


class FolderInUse(UsageError):
    """Another sweep is running in the folder."""


@contextmanager
def locked_folder(folder: Path) -> Iterator[None]:
    """Create a directory if necessary, and keep other sweeps out of it. The lock ends with the process that holds it.

    Raises:
        FolderInUse: another sweep holds the lock.
        NotWritten: the directory cannot be created or written.
    """
    with _writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        lock = (folder / LOCK).open("ab")
    with lock:
        with _writing(folder):
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise FolderInUse(
                    f"another sweep is running in {folder}; wait for it, or choose another directory with --out"
                ) from None
        yield


def write_file(path: Path, content: bytes) -> None:
    """Write a file atomically and durably, replacing any previous content."""
    unfinished = path.with_name(f".{path.name}.unfinished")
    with _writing(path):
        try:
            path.parent.mkdir(exist_ok=True)
            with unfinished.open("wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            os.replace(unfinished, path)
        finally:
            with suppress(OSError):
                unfinished.unlink()


class Table(Generic[R]):
    """The rows in one CSV file, whose columns are the fields of ``kind``. Only the holder of the lock may use it."""

    def __init__(self, path: Path, kind: type[R]) -> None:
        self.path = path
        self._kind = kind
        self._columns = kind.__struct_fields__

    def load(self) -> list[R]:
        """Return the complete rows, and remove a last line that was cut off.

        Raises:
            UsageError: the file is not such a table, or one of its lines is damaged.
        """
        try:
            content = self.path.read_bytes()
        except FileNotFoundError:
            return []
        except OSError as error:
            raise UsageError(f"cannot read {self.path}: {error.strerror}") from error
        if not content:
            return []
        whole, _, torn = content.rpartition(b"\n")
        if not whole and torn == ",".join(self._columns).encode():  # an editor has removed the only line break
            self.replace([])
            return []
        header, *lines = whole.removeprefix(b"\xef\xbb\xbf").split(b"\n")
        if header.replace(b'"', b"").rstrip(b"\r") != ",".join(self._columns).encode():
            raise UsageError(
                f"{self.path} does not have the columns of a sweep, in UTF-8 and separated by commas; "
                "restore it, or choose another directory with --out"
            )
        rows = [self._decode(line, number) for number, line in enumerate(lines, 2) if line.strip(b"\r\t ,")]
        if torn:
            with _writing(self.path):
                os.truncate(self.path, len(whole) + 1)
        if torn.strip():
            warnings.warn(f"the last line of {self.path} was cut off, so its point runs again", stacklevel=1)
        return rows

    def append(self, rows: Iterable[R]) -> None:
        """Add rows, and return once they are on the disk. If that fails, the file stays as it was."""
        with _writing(self.path):
            if not self.path.exists() or not self.path.stat().st_size:
                return self.replace(rows)
            with self.path.open("ab", buffering=0) as file:
                size = file.tell()
                try:
                    data = _encode(map(msgspec.structs.astuple, rows))
                    while data:
                        data = data[file.write(data) :]
                    os.fdatasync(file.fileno())
                except OSError:
                    file.truncate(size)
                    raise

    def replace(self, rows: Iterable[R]) -> None:
        """Replace all rows at once."""
        write_file(self.path, _encode([self._columns]) + _encode(map(msgspec.structs.astuple, rows)))

    def _decode(self, line: bytes, number: int) -> R:
        try:
            cells = zip(self._columns, next(csv.reader([line.decode()], strict=True)), strict=True)
            return msgspec.convert(
                {name: cell.removeprefix("'") for name, cell in cells if cell}, self._kind, strict=False
            )
        except (ValueError, csv.Error, msgspec.ValidationError) as error:
            raise UsageError(
                f"line {number} of {self.path} is damaged; delete that line, and its point runs again"
            ) from error


def _encode(rows: Iterable[Iterable[Any]]) -> bytes:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(map(_as_text, row) for row in rows)
    return text.getvalue().encode()


def _as_text(cell: Any) -> Any:
    if not isinstance(cell, str):
        return cell
    if not cell.isprintable():  # a row must stay one line
        cell = "".join(each if each.isprintable() else repr(each)[1:-1] for each in cell)
    return f"'{cell}" if cell.startswith(FORMULA_STARTS) or cell in MISSING_VALUES else cell


@contextmanager
def _writing(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise NotWritten(
            f"cannot write {path}: {error.strerror}; free disk space, or choose another directory with --out"
        ) from error
