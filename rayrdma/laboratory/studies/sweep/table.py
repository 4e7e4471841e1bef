"""A CSV file that grows by one durable row at a time, and the lock of the directory that holds it.

The file is the only record of what has been done. Each row is one line, and is complete once its line break is written.
"""

from __future__ import annotations

import csv
import io
import os
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Generic, TypeVar

import filelock
import msgspec

from rayrdma.model.errors import NotWritten, UsageError
from rayrdma.system.files import replacing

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
        try:
            lock = filelock.FileLock(folder / LOCK).acquire(blocking=False)
        except filelock.Timeout:
            raise FolderInUse(
                f"another sweep is running in {folder}; wait for it, or choose another directory with --out"
            ) from None
    with lock:
        yield


def write_file(path: Path, content: bytes) -> None:
    """Write a file atomically and durably, replacing any previous content."""
    with _writing(path):
        path.parent.mkdir(exist_ok=True)
        with replacing(path) as draft, draft.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())


class Layout(Generic[R]):
    """Converts between rows and cells. This class has one column for each field of ``kind``.

    Attributes:
        required: the columns that every such table has.
    """

    def __init__(self, kind: type[R]) -> None:
        self._kind = kind
        self.required: Sequence[str] = kind.__struct_fields__

    def columns(self, rows: Sequence[R]) -> Sequence[str]:
        """Return the columns that some rows need."""
        return self.required

    def cells(self, row: R) -> dict[str, Any]:
        """Return a row's cells by their columns."""
        return msgspec.structs.asdict(row)

    def row(self, cells: Mapping[str, str]) -> R:
        """Return the row that has these cells, none of which is empty. Raise ValueError if there is no such row."""
        return msgspec.convert(cells, self._kind, strict=False)


class Table(Generic[R]):
    """The rows in one CSV file. Only the holder of the lock may use it."""

    def __init__(self, path: Path, layout: Layout[R]) -> None:
        self.path = path
        self._layout = layout
        self._columns: Sequence[str] = ()  # those of the file, once it has been read or written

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
        if not whole and torn == ",".join(self._layout.required).encode():  # an editor has removed the only line break
            self.replace([])
            return []
        header, *lines = whole.removeprefix(b"\xef\xbb\xbf").split(b"\n")
        self._columns = self._decode_header(header)
        rows = [self._decode(line, number) for number, line in enumerate(lines, 2) if line.strip(b"\r\t ,")]
        if torn:
            with _writing(self.path):
                os.truncate(self.path, len(whole) + 1)
        if torn.strip():
            warnings.warn(f"the last line of {self.path} was cut off, so its point runs again", stacklevel=1)
        return rows

    def append(self, rows: Iterable[R]) -> None:
        """Add rows, and return once they are on the disk. If that fails, the file stays as it was."""
        rows = [*rows]
        with _writing(self.path):
            if not self.path.exists() or not self.path.stat().st_size:
                return self.replace(rows)
            if not {*self._layout.columns(rows)} <= {*self._columns}:  # every line needs a cell for the new column
                return self.replace([*self.load(), *rows])
            with self.path.open("ab", buffering=0) as file:
                size = file.tell()
                try:
                    data = self._encode_rows(rows, self._columns)
                    while data:
                        data = data[file.write(data) :]
                    getattr(os, "fdatasync", os.fsync)(file.fileno())  # macOS has only fsync
                except OSError:
                    file.truncate(size)
                    raise

    def replace(self, rows: Iterable[R]) -> None:
        """Replace all rows at once."""
        rows = [*rows]
        columns = self._layout.columns(rows)
        write_file(self.path, _encode([columns]) + self._encode_rows(rows, columns))
        self._columns = columns

    def _encode_rows(self, rows: Iterable[R], columns: Sequence[str]) -> bytes:
        return _encode(map(cells.get, columns) for cells in map(self._layout.cells, rows))

    def _decode_header(self, line: bytes) -> list[str]:
        columns = []
        with suppress(ValueError, csv.Error):
            columns = _split(line)
        # A column without a name is the index that pandas saves.
        if not {*self._layout.required} <= {*columns} or len({*columns} - {""}) < len(columns):
            raise UsageError(
                f"{self.path} does not have the columns of a sweep, in UTF-8 and separated by commas; "
                "restore it, or choose another directory with --out"
            )
        return columns

    def _decode(self, line: bytes, number: int) -> R:
        try:
            cells = zip(self._columns, _split(line), strict=True)
            return self._layout.row({name: cell for name, cell in cells if cell})
        except (ValueError, csv.Error, msgspec.ValidationError) as error:
            raise UsageError(
                f"line {number} of {self.path} is damaged; delete that line, and its point runs again"
            ) from error


def _split(line: bytes) -> list[str]:
    return [cell.removeprefix("'") for cell in next(csv.reader([line.decode()], strict=True))]


def _encode(rows: Iterable[Iterable[Any]]) -> bytes:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(map(_as_text, row) for row in rows)
    return text.getvalue().encode()


def on_one_line(text: str) -> str:
    """Return text as the table saves it, with an escape sequence for each character that is not printable."""
    return text if text.isprintable() else "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def _as_text(cell: Any) -> Any:
    if not isinstance(cell, str):
        return cell
    cell = on_one_line(cell)
    return f"'{cell}" if cell.startswith(FORMULA_STARTS) or cell in MISSING_VALUES else cell


@contextmanager
def _writing(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise NotWritten(
            f"cannot write {path}: {error.strerror}; free disk space, or choose another directory with --out"
        ) from error
