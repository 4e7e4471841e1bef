"""Stores the snapshots of a user's own replicated log in a directory or a bucket, atomically and durably."""

from __future__ import annotations

import logging
import re
from struct import Struct

from rayrdma.framework.storage.files import StorageProblem, open_storage_files
from rayrdma.framework.storage.operations import Delete, Get, Put
from rayrdma.framework.storage.paths import normalize_storage_path
from rayrdma.model.errors import EnvironmentProblem, NotWritten, UsageError

MAX_RETAINED_SNAPSHOTS = 2
"""The number of snapshots to retain: the newest, and a fallback in case that is damaged."""
_HEADER = Struct(">IQQH")
"""The header of a snapshot: the format version (1), the slot, the size of the data, and the size of the log's name.

The name and then the data follow it.
"""
_SNAPSHOT_NAME = re.compile(r"(\d{20})\.snapshot")

logger = logging.getLogger(__name__)


class SnapshotFolder:
    """The snapshots of one log, in a directory or bucket that every replica can reach.

    Args:
        path: a local path, or a URI such as ``s3://bucket/folder`` or ``gs://bucket/folder``, like Ray's
            ``storage_path``. The directory is created if it is missing.
        log: the log's name. Each log needs its own directory.
    Raises:
        UsageError: the path is invalid, or the directory belongs to another log.
        NotWritten: the directory is not writable.
    """

    def __init__(self, path: str, log: str) -> None:
        if not path:
            raise UsageError(
                "'' is not a usable storage path; use a directory, or a bucket URI such as s3://bucket/folder"
            )
        self._files, self._log = open_storage_files(normalize_storage_path(path)), log
        self._write("probe", b"")
        self._files.execute(Delete("probe"))
        self.newest()

    def put(self, slot: int, data: bytes) -> None:
        """Store the state after ``slot``, and retain only the two newest snapshots.

        If two newer intact snapshots already exist, nothing is stored.

        Raises:
            NotWritten: the write failed, for example because the disk is full. Older snapshots remain.
            UsageError: another log has started to use the directory.
        """
        intact = [name for name in self._names() if self._read(name) is not None]
        new = f"{slot:020}.snapshot"
        newest = sorted({new, *intact}, reverse=True)[:MAX_RETAINED_SNAPSHOTS]
        if new in newest:
            name = self._log.encode()
            self._write(new, _HEADER.pack(1, slot, len(data), len(name)) + name + data)
            for older in self._names():
                if older < newest[-1]:
                    self._files.execute(Delete(older))

    def newest(self) -> tuple[int, bytes] | None:
        """Return the last slot and the data of the newest intact snapshot, or None if there are no snapshots.

        If a newer snapshot is damaged, a warning is logged.

        Raises:
            EnvironmentProblem: the directory cannot be read, or all its snapshots are damaged.
            UsageError: a snapshot belongs to another log.
        """
        damaged = ""
        for name in self._names():
            if (data := self._read(name)) is not None:
                if damaged:
                    logger.warning("the snapshot %s is damaged; falling back to %s", damaged, name)
                return int(name[:20]), data
            damaged = damaged or name
        if damaged and self._names():
            raise EnvironmentProblem(f"the snapshot {damaged} is damaged, and no intact one exists; restore a backup")
        return None

    def _names(self) -> list[str]:
        """Return the file names of all snapshots, newest first."""
        return sorted(filter(_SNAPSHOT_NAME.fullmatch, self._files.list_entries() or ()), reverse=True)

    def _read(self, file: str) -> bytes | None:
        """Return the data of a snapshot, or None if the snapshot is damaged or was just deleted."""
        pieces = self._files.execute(Get(file))
        if not pieces:
            return None
        _, slot, size, length = _HEADER.unpack_from(pieces[0])
        log, data = pieces[0][_HEADER.size :][:length].decode(), pieces[0][_HEADER.size + length :]
        if log != self._log:
            raise UsageError(f"the directory holds snapshots of the log {log!r}, not {self._log!r}; use another path")
        return data if (slot, size) == (int(file[:20]), len(data)) else None

    def _write(self, name: str, data: bytes) -> None:
        try:
            self._files.execute(Put(name, data))
        except StorageProblem as error:
            raise NotWritten(str(error)) from error
