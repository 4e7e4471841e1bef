"""Ray's head, as a process sees it. Whoever asks a head that is gone waits for a minute, and then Ray ends the process.

So this package connects to the head's port before it asks, and calls of objects do not ask at all while that is closed.
"""

from __future__ import annotations

import errno
import logging
import math
import socket
import time
from functools import lru_cache
from typing import Any

import ray
from ray.exceptions import GetTimeoutError
from ray.experimental.internal_kv import _internal_kv_get
from ray.util.client import ray as client

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.endpoints import host_and_port

REFUSED, SILENT = 2.0, 10.0
"""Seconds after which a head counts as lost: if its machine refuses connections, and if nothing comes from there."""
PATIENCE = 0.3
"""Seconds that the head has to accept one connection."""
FRESH, STALE = 0.1, 5.0
"""Seconds for which an answer of the head is relied on, and for which it is remembered that there was none."""
LOOK = 1.0
"""Seconds between two looks at the head by whoever waits for an actor."""
LOCAL_ERRORS = errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM
"""Errors of a connection attempt that mean that this process or its host has run out of a resource."""

logger = logging.getLogger(__name__)


class HeadLost(EnvironmentProblem):
    """Ray's head does not answer, and keeps nothing in a Redis. Then Ray ends on all machines within a minute."""


class Head:
    """The head of one connection to Ray.

    Args:
        address: of its control store; empty: this process has no head to wait for.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self._answered = self._missed = self._since = self._told = -math.inf
        self._patience = SILENT
        self._comes_back: bool | None = None

    def answers(self) -> bool:
        """Whether it answers now."""
        if not self._address:
            return True
        try:
            socket.create_connection(host_and_port(self._address), PATIENCE).close()
        except OSError as error:
            if error.errno in LOCAL_ERRORS:  # the head was never asked, so it gets the benefit of the doubt
                return True
            now = time.monotonic()
            if now > self._missed + STALE or self._answered > self._missed:
                self._since = now
            self._missed, self._patience = now, REFUSED if isinstance(error, ConnectionRefusedError) else SILENT
            return False
        self._answered = time.monotonic()
        if self._comes_back is None:
            self._comes_back = _is_fault_tolerant()
        return True

    def check(self) -> bool:
        """The same, for who asks again and again. A head that has a Redis may stay away for as long as Ray allows.

        So may one that has never answered this process, for only the head can tell whether it has a Redis.

        Raises:
            HeadLost: it has not answered for some seconds.
        """
        if self.answers():
            return True
        if self._comes_back is not False or self._missed < self._since + self._patience:
            return False
        lost = HeadLost(
            f"Ray's head at {self._address} has not answered for {self._patience:g} s, and objects end with it unless "
            "they are stored; start Ray again, and then this program"
        )
        if self._told < self._since:  # before Ray prints an exception that nobody catches, it waits for its head
            self._told = self._missed
            logger.error("%s", lost)
        raise lost

    def expect(self) -> None:
        """Wait until it answers, or raise HeadLost."""
        while time.monotonic() > self._answered + FRESH and not self.check():
            time.sleep(FRESH)


def head() -> Head:
    """That of the Ray which this process is connected to. A program that uses Ray Client does not reach it."""
    if not ray.is_initialized() or client.is_connected():
        return _head("", "")
    context = ray.get_runtime_context()
    return _head(context.gcs_address, context.get_worker_id())


@lru_cache(maxsize=2)
def _head(address: str, worker: str) -> Head:
    return Head(address)


def get(answer: ray.ObjectRef, timeout: float | None = None) -> Any:
    """As `ray.get`, but it raises HeadLost: without a head nobody says that an actor is dead."""
    until = time.monotonic() + (math.inf if timeout is None else timeout)
    while (left := until - time.monotonic()) > LOOK:
        try:
            return ray.get(answer, timeout=LOOK)
        except GetTimeoutError as error:
            if type(error) is not GetTimeoutError:  # the actor has raised it
                raise
            head().check()
    return ray.get(answer, timeout=max(0.0, left))


def _is_fault_tolerant() -> bool:
    """Whether the head keeps what it knows elsewhere.

    Ray notes that for its usage statistics alone, even if they are off. If it ceases to, callers get HeadLost where
    they could have waited.
    """
    return _internal_kv_get(b"extra_usage_tag_gcs_storage", namespace="usage_stats") not in (None, b"memory")
