"""A connection to a replica whose frames travel as calls to the tunnel on that replica's node.

Threads and locks: there are no locks. One thread at a time uses a connection. A thread of Ray signals each reply.
"""

from __future__ import annotations

import logging
import os
import select
import uuid
import weakref
from concurrent.futures import Future
from typing import Any, NamedTuple

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError, RuntimeEnvSetupError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.caller.sessions.tunnel_actor import TunnelActor
from rayrdma.framework.common.background_failures import describe
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.node.segments import MachineShare
from rayrdma.model.regions import ENCODE, Record
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import connection
from rayrdma.system.ray_support.ray_private import is_worker_exiting
from rayrdma.system.steady_clock import monotonic
from rayrdma.version import FORMAT

TUNNEL_NAMESPACE = f"rayrdma-tunnels-{FORMAT}"
RESTART_INTERVAL_S = 1.0
"""The minimum time between two attempts to start a node's tunnel. Each fails at once if the node is lost."""
FAILURES_BEFORE_WARNING = 3
"""How many of a node's tunnels must fail in a row. A single one may just have ended with its creator."""

logger = logging.getLogger(__name__)


class Tunnels:
    """This process's handles of tunnels."""

    def __init__(self) -> None:
        self._ray_connection: tuple[str, str] | None = None
        self._by_node: dict[str, Any] = {}
        self._retry_at: dict[str, float] = {}
        self._failures: dict[str, int] = {}

    def on(self, node: str) -> Any:
        """Return the handle of a node's tunnel, and start it if necessary. Return None if Ray cannot do that now."""
        if not self._is_connected():
            return None
        if node not in self._by_node and monotonic() >= self._retry_at.get(node, 0.0) and head().is_reachable():
            self._retry_at[node] = monotonic() + RESTART_INTERVAL_S
            strategy = NodeAffinitySchedulingStrategy(node, soft=False)
            options = {"namespace": TUNNEL_NAMESPACE, "get_if_exists": True, "scheduling_strategy": strategy}
            try:
                self._by_node[node] = TunnelActor.options(name=f"tunnel-{node}", **options).remote()
            except ValueError:  # another caller's tunnel had the name, and has died during the lookup
                return None
        return self._by_node.get(node)

    def is_current(self, node: str, tunnel: Any) -> bool:
        """Return whether a handle is still usable, and so are the ObjectRefs of its calls."""
        return self._is_connected() and self._by_node.get(node) is tunnel

    def forget(self, node: str, tunnel: Any, cause: Exception) -> None:
        """Drop the handle of a tunnel that has died, or could not start."""
        if self._by_node.get(node) is not tunnel:
            return
        self._by_node.pop(node, None)
        if isinstance(cause, ActorUnschedulableError):  # the node is lost, so the actor fails over
            return
        failures = self._failures[node] = self._failures.get(node, 0) + 1
        if failures == FAILURES_BEFORE_WARNING:
            logger.warning("calls wait, because a tunnel cannot start (%s); open the actor's ports", describe(cause))

    def record_reply(self, node: str) -> None:
        """Record that a node's tunnel works."""
        self._failures.pop(node, None)

    def _is_connected(self) -> bool:
        if not forks.has_ray() or is_worker_exiting():
            return False
        current = connection()
        if current != self._ray_connection:
            self._by_node = {}
            self._retry_at = {}
            self._ray_connection = current
        return True


tunnels = per_process(Tunnels)


class _Signal:
    """An eventfd that is closed only when nobody refers to it, because Ray may deliver a reply at any later time."""

    def __init__(self) -> None:
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        weakref.finalize(self, os.close, self.descriptor).atexit = False

    def set(self, _: object = None) -> None:
        os.eventfd_write(self.descriptor, 1)


class _Exchange(NamedTuple):
    """A request in flight."""

    request: Record
    tunnel: Any
    call: ray.ObjectRef
    reply: Future[bytes]


class TunnelCaller:
    """A client of one replica, with the interface of `TcpCaller`. It has one request in flight at a time."""

    def __init__(self, share: MachineShare, process: int) -> None:
        forks.require_ray()
        self._share = share
        self._process = process
        self._id = uuid.uuid4().bytes
        self._exchange: _Exchange | None = None
        self.unreachable = False
        self._signal = _Signal()
        # An eventfd itself is always writable, so an event loop would keep offering the next request.
        self._events = select.epoll()
        self._events.register(self._signal.descriptor, select.EPOLLIN)

    @property
    def delivered(self) -> bool:
        """Whether a reply may still arrive."""
        return self._exchange is not None

    def fileno(self) -> int:
        """Return a descriptor that is readable when a reply may have arrived."""
        return self._events.fileno()

    def send(self, message: Record) -> None:
        """Send a request in the place of the one in flight, if any."""
        if self._exchange is not None and self._exchange.request == message:
            return  # Ray reports a lost request, so repeating it would only discard its progress
        self._cancel()
        tunnel = tunnels.on(self._share.machine)
        if tunnel is None:
            self.unreachable = True
            self._signal.set()
            return
        call = tunnel.exchange.remote(self._id, self._share.address, self._process, ENCODE(message))
        self._exchange = _Exchange(message, tunnel, call, call.future())
        self._exchange.reply.add_done_callback(self._signal.set)

    def offer(self, message: Record) -> bool:
        """Send a request and return True, or return False if the previous one has no reply yet."""
        if self._exchange is not None:
            return False
        self.send(message)
        return True

    def receive(self, seconds: float) -> bytes | None:
        """Return the reply, None after at most ``seconds`` without one, or empty bytes if the connection is broken."""
        if self._events.poll(seconds, 1):
            os.eventfd_read(self._signal.descriptor)
        if self.unreachable:
            return b""
        exchange = self._exchange
        if exchange is None or not exchange.reply.done():
            return None
        self._exchange = None
        error = exchange.reply.exception()
        if error is None:
            tunnels.record_reply(self._share.machine)
            return exchange.reply.result()
        if isinstance(error, RayActorError | ActorUnschedulableError | RuntimeEnvSetupError):
            tunnels.forget(self._share.machine, exchange.tunnel, error)
        return b""

    def close(self) -> None:
        """Close the connection."""
        self._events.close()
        self._cancel()

    def _cancel(self) -> None:
        exchange = self._exchange
        self._exchange = None
        if exchange and not exchange.reply.done() and tunnels.is_current(self._share.machine, exchange.tunnel):
            ray.cancel(exchange.call, recursive=False)
