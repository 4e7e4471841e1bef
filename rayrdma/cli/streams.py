"""Wrappers for standard output and standard error that handle write failures."""

from __future__ import annotations

import io
import os
import sys
from typing import Any

from rayrdma.model.errors import NotWritten


class _Stream(io.FileIO):
    """Standard output or standard error. After the first failed write, all further output is discarded.

    A broken pipe, as when the output is piped to ``head``, is not an error. Any other failure on standard output raises
    `NotWritten` once. Failures on standard error are ignored, because it does not carry the result.

    Args:
        descriptor: the file descriptor, 1 or 2.
        carries_result: True for standard output, which carries the command's result.
    """

    def __init__(self, descriptor: int, carries_result: bool) -> None:
        super().__init__(descriptor, "w", closefd=False)
        self._carries_result = carries_result
        self._failed = False

    def write(self, data: Any) -> int:
        if not self._failed:
            try:
                return super().write(data)
            except OSError as error:
                self._failed = True
                if self._carries_result and not isinstance(error, BrokenPipeError):
                    raise NotWritten(f"cannot write to standard output: {error.strerror}") from error
        return len(data)


def wrap_standard_streams() -> None:
    """Replace ``sys.stdout`` and ``sys.stderr`` with `_Stream` wrappers that escape unencodable characters.

    Raises:
        NotWritten: standard output is closed. The command then does not start, because its result would be lost.
    """
    if sys.stderr is None:
        # Standard error is closed. Occupy descriptor 2, or the next file opened would get it.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
        sys.stderr = _open_text_stream(2, "utf-8", carries_result=False)
    else:
        sys.stderr = _open_text_stream(2, sys.stderr.encoding, carries_result=False)
    if sys.stdout is None:
        raise NotWritten("standard output is closed; redirect it to /dev/null to discard the output")
    sys.stdout = _open_text_stream(1, sys.stdout.encoding, carries_result=True)


def _open_text_stream(descriptor: int, encoding: str, carries_result: bool) -> io.TextIOWrapper:
    stream = _Stream(descriptor, carries_result)
    binary = io.BufferedWriter(stream)
    return io.TextIOWrapper(binary, encoding, "backslashreplace", line_buffering=not carries_result or stream.isatty())
