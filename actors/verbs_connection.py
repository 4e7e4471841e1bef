"""A connection over verbs that records a failure of its device, so that a run can report it as an accident (U5).

Import this module late, because pyverbs is optional.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from rayrdma.actors.devices import DEVICE_REMEDY
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.connection import PENDING, Pending
from rayrdma.transports.verbs.connection import VerbsConnection
from rayrdma.transports.verbs.device import PyverbsError
from rayrdma.transports.verbs.exchange import Steps
from rayrdma.transports.verbs.lines import Line, OutcomeUnknown, Requests


class MonitoredConnection(VerbsConnection):
    """A connection on which an error of the device leaves the operation pending, and never reaches the protocol."""

    _in_doubt = ""

    @property
    def failure(self) -> str:
        """Why the device has left an operation without a response; empty if it has not."""
        return self.lost or self._in_doubt

    def carry_out(self, *arguments: Any, **named: Any) -> Steps:
        try:
            return (yield from super().carry_out(*arguments, **named))
        except OutcomeUnknown as unknown:
            # The agent has reconnected the queue pair by now, so the memory is alive, and only the device has failed.
            self._in_doubt = str(unknown).partition(":")[0]
            raise

    # These four methods make all calls to the device, also for a `VerbsFan`.

    def abandon(self, instance: int) -> None:
        self._guarded(super().abandon, instance)

    def begin(self, steps: Steps) -> Any | Pending:
        return self._guarded(super().begin, steps)

    def attempt(self, line: Line, requests: Requests, then: Callable[[int], Any]) -> Pending:
        self._guarded(super().attempt, line, requests, then)
        return PENDING

    def poll(self) -> Any | Pending:
        return self._guarded(super().poll)

    def _guarded(self, function: Callable[..., Any], *arguments: Any) -> Any | Pending:
        try:
            response = function(*arguments)
        except (EnvironmentProblem, PyverbsError) as error:
            self.lost = " ".join(str(error).split())
            return PENDING
        if response is not PENDING:
            self._in_doubt = ""
        return response


@contextmanager
def explain_device_errors() -> Iterator[None]:
    """Turn an error of the device into one line with a remedy. A pyverbs error would be blamed on the protocol."""
    try:
        yield
    except (EnvironmentProblem, PyverbsError) as error:
        raise EnvironmentProblem(f"an RDMA device failed: {' '.join(str(error).split())}; {DEVICE_REMEDY}") from None
