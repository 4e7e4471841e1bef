"""The part of `cancel_call` for an actor that does not respond, because the call to cancel never yields."""

from __future__ import annotations

import contextlib
import time
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayError

from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.replica.blocked_leader import RunningCall
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import actors_of
from rayrdma.system.steady_clock import monotonic

QUERY_TIMEOUT_S = 2.0
"""How long the Ray actors have to respond. The leader's own does not, if the call holds the GIL."""
HOST_RESTART_TIMEOUT_S = 10.0
"""How long they have after a kill, which may have hit one of them."""
BLOCKED_AFTER_S = 0.5
"""How long a leader must stay in one step before it counts as blocked, and not just busy."""


def end_blocking_call(name: str, call_id: str, force: bool, earlier: RunningCall | None = None) -> RunningCall | None:
    """Start a failover if the call with this id blocks an actor, and return that call. Return None if none does.

    Args:
        earlier: what an earlier attempt has returned. A method's name also fits its later calls, which must be spared.
            So if another call blocks the actor now, that is only returned.
    Raises:
        GetTimeoutError: another call blocks the actor.
        UsageError: the call must not be ended in this way.
    """
    if not head().is_reachable():
        return None
    hosts = _hosts_of(name)
    before = _running_calls(hosts)
    time.sleep(BLOCKED_AFTER_S)
    blocked = {call: host for call, host in _running_calls(hosts).items() if call in before and call.ids}
    if not blocked:
        return None
    call = next((each for each in blocked if call_id in each.ids), next(iter(blocked)))
    if earlier is not None and call.work != earlier.work:
        return call
    _check_request(name, call, call_id, force)
    with contextlib.suppress(RayActorError, GetTimeoutError):  # the host may be the process that it kills
        ray.get(blocked[call].end_running_call.remote(call, call_id), timeout=QUERY_TIMEOUT_S)
    return call


def was_ended(name: str, call: RunningCall) -> bool:
    """Return whether a call from `end_blocking_call` is known to have died with its leader, and so outside the log."""
    queries = [host.has_died_in.remote(call) for host in _hosts_of(name)]
    deadline = monotonic() + HOST_RESTART_TIMEOUT_S
    while queries and monotonic() < deadline:
        ready, queries = ray.wait(queries, timeout=QUERY_TIMEOUT_S)
        with contextlib.suppress(RayError):  # another host of that node may respond
            if any(ray.get(ready)):
                return True
    return False


def _hosts_of(name: str) -> list[Any]:
    # Only a memory actor can inform the other nodes, and only an actor on several nodes has those.
    return [*(actors_of(name, r"/memory-\d+") or gateways_of(name)).values()]


def _check_request(name: str, call: RunningCall, call_id: str, force: bool) -> None:
    if call_id not in call.ids:
        raise GetTimeoutError(f"{name!r} does not respond, because {call.ids[0]!r} blocks it; cancel that first")
    if call.marker.is_cleanup and not force:
        raise UsageError(f"the cleanup of {call_id!r} blocks {name!r}; cancel it with --force or force=True")
    if not call.marker.is_hosted:
        raise UsageError(
            f"{call_id!r} blocks {name!r} inside your program with pid {call.pid}, which has joined the actor; "
            "end that program, and cancel the call again"
        )


def _running_calls(hosts: list[Any]) -> dict[RunningCall, Any]:
    """Return what the leaders execute, each with a Ray actor on its node. A deposed leader may be among them."""
    queries = [host.running_call.remote() for host in hosts]
    ray.wait(queries, num_returns=len(queries), timeout=QUERY_TIMEOUT_S)
    found = {}
    for host, query in zip(hosts, queries, strict=True):
        with contextlib.suppress(RayError):  # it is restarting, or does not respond
            if (call := ray.get(query, timeout=0)) is not None:
                found[call] = host
    return found
