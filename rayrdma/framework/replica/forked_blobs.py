"""Hands the blobs that a forked child has created to its parent, without copying them.

The child's locks end when it exits. So it pins its blobs for as long as the parent maps a small blob, the *token*. If
/dev/shm has no room for that, the result contains the blobs instead.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.transports.blob_files import WHILE_MAPPED, BlobFiles
from rayrdma.transports.blobs.blob import Blob
from rayrdma.transports.blobs.bundle import Bundle, as_bundle, by_name, is_bundle, with_blobs

TOKEN_BYTES = 16


def fork_with_blobs(
    fork: Callable[[Callable[[], bytes], float], BackgroundCall | None],
    files: BlobFiles,
    function: Callable[[], bytes],
    timeout_s: float,
) -> BackgroundCall | None:
    """Start a function whose result may be a bundle, with a ``fork`` that carries only plain bytes."""
    token = files.put(os.urandom(TOKEN_BYTES))

    def run_in_child() -> bytes:
        result = function()
        if type(result) is Bundle and files.shares([token, *result.blobs.values()]):
            with suppress(OSError):
                for blob in result.blobs.values():
                    files.pin(f"{WHILE_MAPPED}-{token.id}", blob.id, blob.content)
                return by_name(result)
        return bytes(result)

    call = fork(run_in_child, timeout_s)
    return None if call is None else _CallWithBlobs(call, files, token)


class _CallWithBlobs:
    """A `BackgroundCall` that maps the blobs of its result as soon as it finds that the child has ended."""

    def __init__(self, call: BackgroundCall, files: BlobFiles, token: Blob) -> None:
        self._files = files
        self._running: tuple[BackgroundCall, Blob] | None = call, token
        self._result = b""

    def poll(self) -> int | None:
        running = self._running
        return None if running is not None and running[0].poll() is None else self.wait()

    def wait(self) -> int:
        return len(self.result())

    def result(self) -> bytes:
        running = self._running
        if running is not None:
            with suppress(OSError):  # without its blobs, the call counts as failed
                result = with_blobs(running[0].result(), self._files.find) or b""
                self._result = as_bundle(result) if is_bundle(result) else result
            self._running = None
        return self._result
