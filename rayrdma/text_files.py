"""Reads text supplied by users, in the encodings and line endings that editors, spreadsheets and shells produce."""

from __future__ import annotations

import codecs
import re
from pathlib import Path

from rayrdma.model.errors import UsageError

ERROR_CONTEXT_BYTES = 20
"""The number of bytes of context that a decoding error shows on each side of the invalid byte."""

_BOM_ENCODINGS = {  # UTF-32 comes before UTF-16, because its little-endian byte order mark starts with UTF-16's.
    codecs.BOM_UTF8: "UTF-8",
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}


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
    r"""Return a file's text, decoded as UTF-8 unless a byte order mark specifies another encoding.

    Byte order marks are removed, and line endings are normalized to ``\n``.

    Args:
        hint: the advice to append to the error message if the file cannot be read, such as "pass a replay.json".
    Raises:
        UsageError: the file cannot be read, or is not text.
    """
    return decode_text(read_bytes(file, hint), file)


def has_byte_order_mark(content: bytes) -> bool:
    """Return whether ``content`` starts with the byte order mark of a Unicode encoding."""
    return content.startswith(tuple(_BOM_ENCODINGS))


def decode_text(content: bytes, file: Path) -> str:
    """Decode the content of ``file`` as `read_text` does."""
    encoding = next((name for mark, name in _BOM_ENCODINGS.items() if content.startswith(mark)), "UTF-8")
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        begin = content.rfind(b"\n", 0, error.start) + 1
        excerpt = (
            content[max(begin, error.start - ERROR_CONTEXT_BYTES) : error.end + ERROR_CONTEXT_BYTES]
            .split(b"\n")[0]
            .rstrip()
        )
        raise UsageError(
            f"line {content[:begin].count(10) + 1} of {file} is not valid {encoding}: "
            f"'{excerpt.decode('UTF-8', 'backslashreplace')}'; save the file as UTF-8"
        ) from error
    if "\0" in text:
        raise UsageError(f"{file} is binary, or UTF-16 without a byte order mark; save it as UTF-8")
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
