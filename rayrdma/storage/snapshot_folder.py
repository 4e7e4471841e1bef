"""Snapshots of a log of one's own in a folder or a bucket: as a whole, safe from a loss of power, or not at all."""

from __future__ import annotations

import logging
import re
from struct import Struct

from rayrdma.model.errors import EnvironmentProblem, NotWritten, UsageError
from rayrdma.storage.files import StorageProblem, files_in
from rayrdma.storage.operations import Delete, Get, Put
from rayrdma.storage.paths import absolute

KEPT = 2
"""Snapshots that stay: the newest, and one to go back to if that is damaged."""
_HEADER = Struct(">IQQH")
"""1, slot, bytes of data, and bytes of the log's name, which comes next."""
_FILE = re.compile(r"(\d{20})\.snapshot")

logger = logging.getLogger(__name__)


class SnapshotFolder:
    """The snapshots of one log, in a folder or bucket that every replica reaches.

    Args:
        path: as Ray's ``storage_path``: a local path, or a URI like ``s3://bucket/folder`` or ``gs://bucket/folder``.
            The folder is made if it is missing.
        log: the log's name. Each log needs a folder of its own.
    Raises:
        UsageError: the path makes no sense, or the folder belongs to another log.
        NotWritten: nothing can be written there.
    """

    def __init__(self, path: str, log: str) -> None:
        if not path:
            raise UsageError("'' is no place for snapshots; give a folder, or a bucket as in s3://bucket/folder")
        self._files, self._log = files_in(absolute(path)), log
        self._write("probe", b"")
        self._files.carry_out(Delete("probe"))
        self.newest()

    def put(self, slot: int, data: bytes) -> None:
        """Keep the state after ``slot``. Where two newer ones are there already, nothing is kept.

        Raises:
            NotWritten: the disk is full, or the folder is gone. Older snapshots stay.
            UsageError: another log uses the folder by now.
        """
        whole = [name for name in self._names() if self._read(name) is not None]
        new = f"{slot:020}.snapshot"
        newest = sorted({new, *whole}, reverse=True)[:KEPT]
        if new in newest:
            name = self._log.encode()
            self._write(new, _HEADER.pack(1, slot, len(data), len(name)) + name + data)
            for older in self._names():
                if older < newest[-1]:
                    self._files.carry_out(Delete(older))

    def newest(self) -> tuple[int, bytes] | None:
        """The newest snapshot that is whole: the last slot in it, and its data. None if there never was one.

        If a newer one is damaged, a warning is logged.

        Raises:
            EnvironmentProblem: the folder can not be read, or all that is in it is damaged.
            UsageError: a snapshot is of another log.
        """
        damaged = ""
        for name in self._names():
            if (data := self._read(name)) is not None:
                if damaged:
                    logger.warning("the snapshot %s is damaged; going back to %s", damaged, name)
                return int(name[:20]), data
            damaged = damaged or name
        if damaged and self._names():
            raise EnvironmentProblem(f"the snapshot {damaged} is damaged, and there is no other; restore a backup")
        return None

    def _names(self) -> list[str]:
        """Those of all snapshots, the newest first."""
        return sorted(filter(_FILE.fullmatch, self._files.names() or ()), reverse=True)

    def _read(self, file: str) -> bytes | None:
        """The data of a snapshot; None: it is damaged, or was just deleted."""
        pieces = self._files.carry_out(Get(file))
        if not pieces:
            return None
        _, slot, size, length = _HEADER.unpack_from(pieces[0])
        log, data = pieces[0][_HEADER.size :][:length].decode(), pieces[0][_HEADER.size + length :]
        if log != self._log:
            raise UsageError(f"there are snapshots of the log {log!r}, not of {self._log!r}; use another folder")
        return data if (slot, size) == (int(file[:20]), len(data)) else None

    def _write(self, name: str, data: bytes) -> None:
        try:
            self._files.carry_out(Put(name, data))
        except StorageProblem as error:
            raise NotWritten(str(error)) from error
