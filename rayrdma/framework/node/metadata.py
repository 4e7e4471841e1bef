"""Writes the small metadata files in a log's shared-memory directory."""

from __future__ import annotations

from pathlib import Path

from rayrdma.model.regions import ENCODE
from rayrdma.system.files import replacing
from rayrdma.transports.ownership import check_directory


def write_metadata(path: Path, value: object) -> None:
    """Replace a file with the MessagePack encoding of a value, atomically, so that readers never see a partial file.

    Raises:
        UntrustedPath: the file's directory is not private to a trusted user.
    """
    check_directory(path.parent)
    with replacing(path) as draft:
        draft.write_bytes(ENCODE(value))
