"""Registers whose values may be long: such a value lies in a file beside the segment, and its register names that.

A value is in its file before its register names it, and the file goes after the register holds another one. So a value
is there whole or not at all, whoever is killed. Memories of one host share the file of a value that all of them get.
"""

from __future__ import annotations

import contextlib
import os
import time
import weakref
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.model.outcomes import ACK, Nak, Outcome
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING, Pending
from rayrdma.transports.ownership import UntrustedPath, open_trusted

from .endpoint import Endpoint
from .segment import FULL, NoRoom, Segment

NAME = b"/"
"""What the name of a file begins with, and no encoded value that is longer than a byte."""


class FileEndpoint(Endpoint):
    """One process of one instance, towards a region that has long values."""

    __slots__ = ("_files", "_folder", "_name")

    _newest: tuple[Callable[[], Any], str] = lambda: None, ""
    """What this operating system's process wrote last, as long as somebody has it, and where it lies."""

    def __init__(self, segment: Segment, region: Region, process: int, instance: int) -> None:
        super().__init__(segment, region, process, instance)
        self._folder = str(segment.path.parent)
        self._name = f"value-{segment.path.name}-{region.name.replace(' ', '-')}-{process}"
        self._files: dict[int, str] | None = None  # that this process has written, by their registers

    def write(self, register: int, payload: bytes) -> Outcome | Pending:
        """Write one register."""
        return self.write_values(register, [msgspec.Raw(payload)])

    def write_values(self, first: int, values: Sequence[Any]) -> Outcome | Pending:
        """Write registers from ``first`` on, in order, up to the first one that is refused.

        Raises:
            NoRoom: the file system has not enough space. What the register held is still there.
            ValueTooLarge: more than ``register_bytes``.
        """
        self.region.check_register(first + len(values) - 1)
        outcome: Outcome | Pending = ACK
        for register, value in enumerate(values, first):
            if FileEndpoint._newest[0]() is value:
                outcome = self._write_long(register, value, ())
            elif sum(map(len, data := self.region.encode_pieces(value))) > self.region.short_bytes:
                outcome = self._write_long(register, value, data)
            else:
                outcome = super().write(register, b"".join(data))
                if outcome is ACK and self._files and register in self._files:
                    _remove(self._files.pop(register))
            if outcome is not ACK:
                break
        return outcome

    def _write_long(self, register: int, value: Any, data: Sequence[bytes]) -> Outcome | Pending:
        if self._files is None:
            self._files = self._left()
        name = f"{self._name}-{register}-{time.monotonic_ns()}"
        file, before = f"{self._folder}/{name}", super().read(register)
        self._keep(value, data, file)
        outcome = super().write(register, NAME + name.encode())
        if outcome is not ACK:
            _remove(file)
            return outcome
        if isinstance(before, bytes) and before[:1] == NAME:
            _remove(self._folder + before.decode())
        if (mine := self._files.get(register)) is not None:  # a short value may have taken its place
            _remove(mine)
        self._files[register] = file
        return ACK

    def _left(self) -> dict[int, str]:
        """The files of an earlier process of this number. What no register names was left by its death."""
        files = {}
        for name in os.listdir(self._folder):
            if name.startswith(f"{self._name}-"):
                register = int(name.split("-")[-2])
                if super().read(register) == NAME + name.encode():
                    files[register] = f"{self._folder}/{name}"
                else:
                    _remove(f"{self._folder}/{name}")
        return files

    def _keep(self, value: Any, data: Sequence[bytes], file: str) -> None:
        """Have a value in a file; ``data`` is empty if it was written last."""
        if not data:
            try:
                return os.link(FileEndpoint._newest[1], file)
            except FileNotFoundError:  # the other memory has something newer by now
                data = self.region.encode_pieces(value)
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            for piece in data:
                left = memoryview(piece)
                while left:
                    left = left[os.write(descriptor, left) :]
        except OSError as error:
            _remove(file)
            if error.errno in FULL:
                raise NoRoom(Path(self._folder), sum(map(len, data))) from None
            raise
        finally:
            os.close(descriptor)
        if not isinstance(value, msgspec.Raw):
            FileEndpoint._newest = weakref.ref(value), file

    def read(self, register: int) -> bytes | Nak | Pending | None:
        """Read one register; None if it was never written."""
        while isinstance(held := super().read(register), bytes) and held[:1] == NAME and len(held) > 1:
            try:
                with open(self._folder + held.decode(), "rb", buffering=0, opener=open_trusted) as file:
                    return file.read()
            except UntrustedPath:  # the directory was removed, and another user has recreated it
                return PENDING
            except FileNotFoundError:  # it was written meanwhile; or all has ended
                if not os.path.exists(self._folder):
                    return PENDING
        return held

    def read_range(self, first: int, count: int) -> list[bytes | None] | Nak | Pending:
        """Read ``count`` registers from ``first`` on, each at an instant of its own."""
        values: list[bytes | None] = []
        for register in range(first, first + count):
            value = self.read(register)
            if value is not None and not isinstance(value, bytes):
                return value
            values.append(value)
        return values


def _remove(file: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(file)
