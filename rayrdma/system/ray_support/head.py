"""Detection of the loss of Ray's head node.

A request to a head that is gone blocks for a minute, and then Ray kills the calling process. This package therefore
probes the head's port before it sends a request. While the port is closed, calls to replicated actors send no requests
to the head.
"""

from __future__ import annotations

import errno
import logging
import math
import socket
import time
from typing import Any

import ray
from ray.exceptions import GetTimeoutError
from ray.experimental.internal_kv import _internal_kv_get
from ray.util.client import ray as client

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.process_state import per_process_cache
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.endpoints import host_and_port

HEAD_REFUSED_TIMEOUT_S, HEAD_SILENT_TIMEOUT_S = 2.0, 10.0
"""Seconds after which the head counts as lost: the first if its host refuses connections, the second if it is silent.
"""
HEAD_CONNECT_TIMEOUT_S = 0.3
"""Seconds to wait for the head to accept one connection."""
PROBE_SUCCESS_TTL_S, PROBE_FAILURE_TTL_S = 0.1, 5.0
"""Seconds for which the result of a probe stays valid: the first for a successful probe, the second for a failed one.
"""
HEAD_PROBE_INTERVAL_S = 1.0
"""Seconds between two probes of the head while waiting for an actor's result."""
LOCAL_ERRORS = errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM
"""Errors of a connection attempt that mean that this process or its host has run out of a resource."""

logger = logging.getLogger(__name__)


class HeadLost(EnvironmentProblem):
    """Ray's head is unreachable and has no Redis to recover from. Ray then shuts down on all nodes within a minute."""


class Head:
    """The reachability of the head node, for one connection to Ray.

    Args:
        address: the address of Ray's control store (GCS), or "" if this process has no head to wait for.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self._answered = self._missed = self._since = self._logged_at = -math.inf
        self._timeout_s = HEAD_SILENT_TIMEOUT_S
        self._fault_tolerant: bool | None = None

    def is_reachable(self) -> bool:
        """Probe the head's port once, and return whether the head is reachable."""
        if not self._address:
            return True
        try:
            socket.create_connection(host_and_port(self._address), HEAD_CONNECT_TIMEOUT_S).close()
        except OSError as error:
            if error.errno in LOCAL_ERRORS:  # the attempt never left this host, so assume that the head is up
                return True
            now = monotonic()
            if now > self._missed + PROBE_FAILURE_TTL_S or self._answered > self._missed:
                self._since = now
            self._missed, self._timeout_s = (
                now,
                HEAD_REFUSED_TIMEOUT_S if isinstance(error, ConnectionRefusedError) else HEAD_SILENT_TIMEOUT_S,
            )
            return False
        self._answered = monotonic()
        if self._fault_tolerant is None:
            self._fault_tolerant = _is_fault_tolerant()
        return True

    def check(self) -> bool:
        """Probe the head and return whether it is reachable, or raise once it counts as lost. Call this repeatedly.

        A head that is backed by Redis never counts as lost: it may stay away for as long as Ray allows. Neither does a
        head that this process has never reached, because only the head knows whether it is backed by Redis.

        Raises:
            HeadLost: the head has been unreachable for several seconds and cannot recover.
        """
        if self.is_reachable():
            return True
        if self._fault_tolerant is not False or self._missed < self._since + self._timeout_s:
            return False
        lost = HeadLost(
            f"Ray's head at {self._address} has not answered for {self._timeout_s:g} s, and replicated actors without "
            "storage are lost with it; restart Ray, and then this program"
        )
        # Log the error now, once per outage. An uncaught exception would appear much later, because Ray waits for its
        # head before it prints one.
        if self._logged_at < self._since:
            self._logged_at = self._missed
            logger.error("%s", lost)
        raise lost

    def wait_until_reachable(self) -> None:
        """Wait until the head is reachable, or raise HeadLost."""
        while monotonic() > self._answered + PROBE_SUCCESS_TTL_S and not self.check():
            time.sleep(PROBE_SUCCESS_TTL_S)


def head() -> Head:
    """Return the `Head` for this process's Ray connection.

    If the process is not connected, or uses Ray Client, the result always reports the head as reachable.
    """
    if not ray.is_initialized() or client.is_connected():
        return _head("", "")
    context = ray.get_runtime_context()
    return _head(context.gcs_address, context.get_worker_id())


@per_process_cache(maxsize=2)
def _head(address: str, worker: str) -> Head:
    return Head(address)


def get(answer: ray.ObjectRef, timeout: float | None = None) -> Any:
    """Call `ray.get`, but raise HeadLost if the head is lost, because nothing would then report the actor's death."""
    deadline = monotonic() + (math.inf if timeout is None else timeout)
    while (left := deadline - monotonic()) > HEAD_PROBE_INTERVAL_S:
        try:
            return ray.get(answer, timeout=HEAD_PROBE_INTERVAL_S)
        except GetTimeoutError as error:
            # A subclass means that the actor's method raised GetTimeoutError, not that our own wait timed out.
            if type(error) is not GetTimeoutError:
                raise
            head().check()
    return ray.get(answer, timeout=max(0.0, left))


def _is_fault_tolerant() -> bool:
    """Return whether the head keeps its state in external storage (Redis), so that it can be restarted.

    Ray records this only in its usage statistics, even if they are turned off. If Ray stops recording it, callers get
    HeadLost in cases where they could have waited.
    """
    return _internal_kv_get(b"extra_usage_tag_gcs_storage", namespace="usage_stats") not in (None, b"memory")
