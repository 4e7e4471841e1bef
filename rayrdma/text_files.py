"""Reads text supplied by users, in the encodings and line endings that editors, spreadsheets and shells produce."""

from __future__ import annotations

import re
from json import detect_encoding
from pathlib import Path

from rayrdma.model.errors import UsageError


def read_bytes(file: Path, hint: str) -> bytes:
    """Return a file's raw bytes, for formats that declare their own encoding.

    Args:
        hint: the advice to append to the error message.
    Raises:
        UsageError: the file cannot be read.
    """
    try:
        return file.read_bytes()
    except OSError as error:
        raise UsageError(f"cannot read {file}: {error.strerror}; {hint}") from error


def read_text(file: Path, hint: str) -> str:
    r"""Return a file's text, which may be in UTF-8, UTF-16 or UTF-32.

    Byte order marks are removed, and line endings are normalized to ``\n``.

    Args:
        hint: the advice to append to the error message if the file cannot be read, such as "pass a replay.json".
    Raises:
        UsageError: the file cannot be read, or is not text.
    """
    return decode_text(read_bytes(file, hint), file)


def decode_text(content: bytes, file: Path) -> str:
    """Decode the content of ``file`` as `read_text` does."""
    try:
        text = content.decode(detect_encoding(content))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UsageError(f"line {line} of {file} is not valid {error.encoding.upper()}; save it as UTF-8") from error
    # UTF-16 that is appended to a UTF-8 file, as by ``>>`` in Windows PowerShell, is valid UTF-8 with extra lines.
    if "\0" in text:
        raise UsageError(f"{file} is binary, or mixes UTF-16 with another encoding; save it as UTF-8")
    # Concatenated files have byte order marks at the start of later lines too. A mark inside a line is kept.
    return re.sub("^\ufeff+", "", text.replace("\r\n", "\n").replace("\r", "\n"), flags=re.MULTILINE)


def check_utf8(text: str, what: str) -> None:
    """Raise UsageError if ``text`` cannot be encoded as UTF-8. ``what`` names the text in the message.

    Python keeps the bytes of a command-line argument that are not UTF-8 as surrogates, which cannot be encoded.
    """
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise UsageError(f"{what} {text!r} is not valid UTF-8; type or save it in UTF-8") from error
