"""The forks of simulated processes. Most only compute a result, and so run in their parent."""

from __future__ import annotations

import os
import re
import warnings
from collections.abc import Callable
from functools import partial
from typing import cast

from rayrdma.framework.common import forked_call
from rayrdma.framework.core.state_machine.execution import pickle_result
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.modules import forked_child

FORKED_CALL_NS = 50_000_000
REAL_FORK_TIMEOUT_S = 10.0
_IGNORE_THREADS = "ignore", re.compile("This process .* is multi-threaded"), DeprecationWarning, None, 0


def install(kernel: Kernel, linker: Linker) -> None:
    """Replace the framework's forks."""

    def pickle_result_in_child(check: Callable[[], object]) -> bytes:
        linker.patch(Kernel, "wait", lambda *_: os._exit(0))  # a child has no other thread that could end a wait
        return pickle_result(check)

    linker.substitute(forked_call.fork_call, lambda function, timeout_s: _ForkedCall(kernel, function))
    linker.substitute(forked_call.fork_paused_call, lambda function, timeout_s: None)  # its function changes the state
    linker.substitute(pickle_result, lambda check: _run_in_real_fork(kernel, partial(pickle_result_in_child, check)))
    linker.patch(forked_call, "_reap_later", lambda running: None)  # each real child is awaited at once


def _run_in_real_fork(kernel: Kernel, function: Callable[[], bytes]) -> bytes:
    """Return the result of a function that may change the user's caches; empty if it has failed."""
    was_closed, kernel.closed = kernel.closed, True  # no other fiber may run, above all in the child
    # The functions that change the filters would make Python repeat each warning that it has shown already.
    filters = cast("list[object]", warnings.filters)
    filters.insert(0, _IGNORE_THREADS)
    try:
        call = forked_call.fork_call(function, REAL_FORK_TIMEOUT_S)
        return b"" if call is None else call.result()
    finally:
        filters.remove(_IGNORE_THREADS)
        kernel.closed = was_closed


class _ForkedCall:
    """A `ForkedCall`. Its function runs at once, but the result becomes available only after `FORKED_CALL_NS`."""

    def __init__(self, kernel: Kernel, function: Callable[[], bytes]) -> None:
        self._kernel, self._ready_ns = kernel, kernel.now_ns + FORKED_CALL_NS
        try:
            with forked_child(kernel.process):
                self._result = function()
        except Exception:
            self._result = b""

    def poll(self) -> int | None:
        return len(self._result) if self._kernel.now_ns >= self._ready_ns else None

    def wait(self) -> int:
        self._ready_ns = 0
        return len(self._result)

    def result(self) -> bytes:
        self.wait()
        return self._result
