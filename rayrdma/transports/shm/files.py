"""Registers with long values. A long value is stored in a file next to the segment, and the register holds its name.

The file is complete before the register names it, and is removed only after the register has been overwritten. A value
is therefore either fully present or absent, whichever process is killed. If the same value is written to several
memories of one host, they share its file through hard links.
"""

from __future__ import annotations

import contextlib
import os
import time
import weakref
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.model.outcomes import ACK, Nak, Outcome
from rayrdma.model.regions import Piece, Region
from rayrdma.transports.connection import PENDING, Pending
from rayrdma.transports.ownership import UntrustedPath, open_trusted
from rayrdma.transports.shared_space import require_space

from .endpoint import Endpoint
from .segment import NO_SPACE_ERRORS, NoRoom, Segment

NAME = b"/"
"""The first byte of a register that holds a file name. No encoded value longer than one byte starts with it."""
_NAME_BYTE = NAME[0]
_written_files: dict[int, tuple[weakref.ref[Any], str]] = {}
"""Each long value that this OS process has written and still holds, and its latest file, by the value's id. Writing the
value to another register then takes only a hard link.
"""


class FileEndpoint(Endpoint):
    """An `Endpoint` for a region whose long values are stored in files."""

    __slots__ = ("_claim", "_files", "_folder", "_name")

    def __init__(self, segment: Segment, region: Region, process: int, instance: int) -> None:
        super().__init__(segment, region, process, instance)
        self._claim = partial(segment.claim_on_demand, region.name, process)
        self._folder = str(segment.path.parent)
        self._name = f"value-{segment.path.name}-{region.name.replace(' ', '-')}-{process}"
        self._files: dict[int, str] | None = None  # the files that this process has written, by register

    def write(self, register: int, payload: bytes) -> Outcome | Pending:
        """Write one register."""
        return self.write_values(register, [msgspec.Raw(payload)])

    def write_values(self, first: int, values: Sequence[Any]) -> Outcome | Pending:
        """Write consecutive registers in order, starting at ``first``, and stop at the first that is not acknowledged.

        Raises:
            NoRoom: the file system is full. The register keeps its old value.
            ValueTooLarge: a value is longer than the region's ``register_bytes``.
        """
        self.region.check_register(first + len(values) - 1)
        outcome: Outcome | Pending = ACK
        for register, value in enumerate(values, first):
            self._claim(register)
            if _file_of(value):
                outcome = self._write_long(register, value, ())
            elif sum(map(len, data := self.region.encode_pieces(value))) > self.region.short_bytes:
                outcome = self._write_long(register, value, data)
            elif (payload := b"".join(data))[:1] == NAME and len(payload) > 1:
                # A Byzantine process may write any bytes, and readers must not take them for the name of a file.
                outcome = self._write_long(register, value, data)
            else:
                outcome = super().write(register, payload)
                if outcome is ACK and self._files and register in self._files:
                    _remove(self._files.pop(register))
            if outcome is not ACK:
                break
        return outcome

    def _write_long(self, register: int, value: Any, data: Sequence[Piece]) -> Outcome | Pending:
        if self._files is None:
            self._files = self._recover_files()
        name = f"{self._name}-{register}-{time.monotonic_ns()}"
        file, before = f"{self._folder}/{name}", super().read(register)
        self._store_in_file(value, data, file)
        outcome = super().write(register, NAME + name.encode())
        if outcome is not ACK:
            _remove(file)
            return outcome
        if isinstance(before, bytes) and before[:1] == NAME:
            _remove(self._folder + before.decode())
        # Our previous file for this register still exists if another process overwrote it with a short value.
        if (mine := self._files.get(register)) is not None:
            _remove(mine)
        self._files[register] = file
        return ACK

    def _recover_files(self) -> dict[int, str]:
        """Return the files of this process's previous incarnation, by register. Remove those that no register names."""
        files = {}
        for name in os.listdir(self._folder):
            if name.startswith(f"{self._name}-"):
                register = int(name.split("-")[-2])
                if super().read(register) == NAME + name.encode():
                    files[register] = f"{self._folder}/{name}"
                else:
                    _remove(f"{self._folder}/{name}")
        return files

    def _store_in_file(self, value: Any, data: Sequence[Piece], file: str) -> None:
        """Store a value, encoded as ``data``, in ``file``.

        Empty ``data`` means that the value has a file already, which is linked instead.
        """
        if not data:
            try:
                os.link(_file_of(value), file)
                return _record_file(value, file)
            except FileNotFoundError:  # the register that named that file has been overwritten, which removed the file
                data = self.region.encode_pieces(value)
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            require_space(self._folder, sum(map(len, data)))
            for piece in data:
                left = memoryview(piece)
                while left:
                    left = left[os.write(descriptor, left) :]
        except OSError as error:
            _remove(file)
            if error.errno in NO_SPACE_ERRORS:
                raise NoRoom(Path(self._folder), sum(map(len, data))) from None
            raise
        finally:
            os.close(descriptor)
        if not isinstance(value, msgspec.Raw):
            _record_file(value, file)

    def read(self, register: int) -> bytes | Nak | Pending | None:
        """Read one register, from its file if the value is long. Return None if it was never written."""
        missing = None
        while isinstance(held := super().read(register), bytes) and held[:1] == NAME and len(held) > 1:
            if held == missing:  # a writer removes a file only after it has overwritten the register
                return PENDING
            try:
                with open(self._folder + held.decode(), "rb", buffering=0, opener=open_trusted) as file:
                    return file.read()
            except UntrustedPath:  # the directory was removed, and another user has recreated it
                return PENDING
            except FileNotFoundError:  # the register was overwritten meanwhile, or the whole directory was removed
                missing = held
        return held

    def read_range(self, first: int, count: int) -> list[bytes | None] | Nak | Pending:
        """Read ``count`` registers, starting at ``first``. Each read is atomic, but the range is not a snapshot."""
        if not isinstance(values := super().read_range(first, count), list):
            return values
        # A file may be gone by now. Registers must be read in order, so start again at the first that names one.
        start = next((index for index, held in enumerate(values) if held and held[0] == _NAME_BYTE), count)
        for index in range(start, count):
            if (value := self.read(first + index)) is not None and not isinstance(value, bytes):
                return value
            values[index] = value
        return values


def stored_bytes(folder: Path, regions: Iterable[str]) -> int:
    """Return the total size of the files in ``folder`` that hold these regions' long values. Hard links count once."""
    suffixes, sizes = tuple("-" + region.replace(" ", "-") for region in regions), dict[int, int]()
    with contextlib.suppress(OSError):  # the directory may have been removed
        for path in folder.iterdir():
            # A name ends with the region, the process, the register and the time.
            if path.name.rsplit("-", 3)[0].endswith(suffixes):
                with contextlib.suppress(FileNotFoundError):
                    status = path.stat()
                    sizes[status.st_ino] = status.st_size
    return sum(sizes.values())


def _file_of(value: Any) -> str:
    """Return the file to which this very object was last written, or an empty string. Its id alone may be reused."""
    known = _written_files.get(id(value))
    return known[1] if known is not None and known[0]() is value else ""


def _record_file(value: Any, file: str) -> None:
    with contextlib.suppress(TypeError):  # a tuple, for example, has no weak references, and so gets a file each time
        _written_files[id(value)] = weakref.ref(value, partial(_written_files.pop, id(value))), file


def _remove(file: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(file)
