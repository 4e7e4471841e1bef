"""Implements `Handle.join`, which runs a replica of an actor in the caller's process for low-latency calls."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from rayrdma.framework.api.precedence import unless_the_actor_has_it
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS, outcome_unknown_error
from rayrdma.framework.caller.refs.pooled_ref import PooledRef
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.placement_dialers import RelocatingDialer
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.caller.sessions.suspended_calls import wait_for_result
from rayrdma.framework.core.consensus.interface import CLASS_VERSION, TICK
from rayrdma.framework.core.coroutines.protocol import CallSuspended
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS
from rayrdma.framework.directory.create import leave_pool
from rayrdma.framework.directory.lookup import DIRECTORY
from rayrdma.framework.node.errors import DirectoryGone
from rayrdma.framework.node.heartbeats import Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.status import ReplicaStatus
from rayrdma.interrupts import InterruptSafe
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.nodes import this_node_id
from rayrdma.system.steady_clock import monotonic

AVAILABILITY_CHECK_INTERVAL_S = 0.01
"""The minimum time between two checks that a stored actor is still running. A check costs more than a local call."""


class Joined:
    """A replica of an actor in this process, returned by `Handle.join`. It has the actor's methods as attributes.

    Reads take microseconds, and so do all other calls while this replica is the leader. Calls are thread-safe. The
    replica runs until the ``with`` block ends, or else until the process exits. If the actor leaves this node, the
    replica stops and calls go to the other nodes.
    """

    def __init__(
        self,
        name: str,
        folder: LogDirectory,
        spec: ActorSpec,
        replica: LocalReplica,
        rejoin: Callable[[LocalReplica], Joined] | None = None,
        is_running: bool = True,
    ) -> None:
        """Wrap a replica that has been started.

        Args:
            name: the actor's full name.
            folder: the actor's shared-memory directory on this node.
            rejoin: restores the actor after it was lost, and joins it again. None if the actor is not stored.
            is_running: False if the restored actor could not be joined, and ``replica`` is the one from before.
        """
        self._name, self._dialer, self._spec = name, RelocatingDialer(folder, name, spec.birth), spec
        self._replica, self._rejoin = replica, rejoin
        self._callers = SessionPool(name, self._dialer, replica.calls if is_running else None, spec.birth)
        self._checked_at, self._rejoin_lock = 0.0, InterruptSafe(threading.RLock())

    def __getattr__(self, method: str) -> Any:
        reads, repeatable = self._spec.skips_log(method), self._spec.is_read_only(method)

        def call(*args: Any, **kwargs: Any) -> Any:
            callers = self._callers
            return _final_result(callers, callers.call(method, self._spec.pack(args, kwargs, callers.new_blob), reads))

        def call_stored(*args: Any, **kwargs: Any) -> Any:
            if monotonic() > self._checked_at + AVAILABILITY_CHECK_INTERVAL_S:
                self._rejoin_if_lost()
            callers = self._callers
            try:
                answer = callers.call(method, self._spec.pack(args, kwargs, callers.new_blob), reads)
            except ACTOR_GONE_ERRORS:
                self._rejoin_if_lost()
                if self._callers is callers:
                    raise
                if not repeatable:
                    raise outcome_unknown_error(self._name) from None
                return call_stored(*args, **kwargs)
            return _final_result(callers, answer)

        found = call if self._rejoin is None else call_stored
        if self._spec.is_property(method):
            return found()
        self.__dict__[method] = found  # cached, so that the next lookup skips __getattr__
        return found

    def _rejoin_if_lost(self) -> None:
        with self._rejoin_lock:
            try:
                self._dialer.check_available()
                if self._dialer.is_remote:  # probe with a read, because a command that failed could not be repeated
                    self._callers.call(CLASS_VERSION, NO_ARGUMENTS, True)
            except ACTOR_GONE_ERRORS:
                if self._rejoin is None:
                    raise
                new = self._rejoin(self._replica)
                self._leave()
                self._dialer, self._spec = new._dialer, new._spec
                self._replica, self._callers = new._replica, new._callers
            self._checked_at = monotonic()

    @unless_the_actor_has_it
    def status(self) -> ReplicaStatus:
        """Return the `ReplicaStatus` of the replica in this process, including whether it leads and its progress."""
        if self._rejoin is not None:
            self._rejoin_if_lost()
        return self._replica.reporter.status()

    def __enter__(self) -> Joined:
        return self

    def __exit__(self, *_: object) -> None:
        self._rejoin = None
        self._leave()

    def _leave(self) -> None:
        self._replica.leave()
        self._callers.close()


def _final_result(callers: SessionPool, response: Any) -> Any:
    """Return the result in a response. If the call is suspended, wait until it has finished."""
    try:
        return result(response)
    except CallSuspended as suspended:
        ticket = suspended.ticket
    return wait_for_result(
        ticket, callers.wait, lambda tick, timeout: callers.call(TICK, tick.arguments, False, timeout), None
    )


def join_actor(router: CallRouter, leads: bool, previous: LocalReplica | None = None) -> Joined:
    """Start a replica of an actor in this process. A pooled actor is first moved out of its pool.

    Args:
        router: the router of the handle on which `Handle.join` was called.
        leads: whether the new replica should become the leader.
        previous: this process's replica of the lost actor. If it is given, calls continue even if no new one can start.
    """

    def attempt(current: CallRouter) -> Joined:
        version = current.refresh_version()  # first, because it may restore the actor and so replace `current.ref`
        if isinstance(ref := current.ref, PooledRef):  # read once, because another thread may follow a move
            current.wait_for_remote_calls()
            leave_pool(ref, "a process has joined it")
            raise NotHere  # the recovery follows the move, and keeps the order of other threads' calls in flight
        spec = ref.fetch_full_spec().upgraded(version)
        rejoin = None if spec.storage is None else partial(join_actor, current, leads)
        try:
            log_dir = ref.log_directory()
            claim_id = partial(log_dir.membership.claim_id, leads)
            priority = Priority.PREFERRED if leads else Priority.JOINED
            replica = LocalReplica(log_dir, spec, claim_id, directory=DIRECTORY, name=ref.name, priority=priority)
        except EnvironmentProblem as error:
            ref.follow()  # raises if the whole actor is gone
            if previous is not None:
                log_dir = LogDirectory(spec.shared_memory_name(ref.name, this_node_id()))
                return Joined(ref.name, log_dir, spec, previous, rejoin, is_running=False)
            if isinstance(error, DirectoryGone):
                raise EnvironmentProblem(f"{ref.name!r} has just left this node; join it on one of its nodes") from None
            raise
        return Joined(ref.name, log_dir, spec, replica, rejoin)

    return router.with_recovery(attempt, repeatable=True)
