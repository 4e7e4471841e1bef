"""The references of ``.remote()`` calls in a process whose Ray cannot accept a `DirectObjectRef`.

The calls travel as all others do. Only their results take a detour, through the process's relay.
"""

from __future__ import annotations

import atexit
import logging
from collections.abc import Callable
from functools import cache, partial, wraps
from typing import Any

import ray
from ray.util.client import ray as ray_client

from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.forwarding import forwarder
from rayrdma.framework.caller.remote.ray_hooks import disconnect
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.system.ray_support import ray_private

logger = logging.getLogger(__name__)


def prepare_relaying() -> None:
    """Get this process ready for `relayed_refs`. Call this before the call is sent."""
    if ray_client.is_connected():
        forwarder.use_client(ray_client.get_context())
    prepare_process()
    # Every result needs the relay. A worker still gives it up, because Ray never stops a worker that owns an actor.
    forwarder.keeps_relay = not ray_private.is_worker()


def relayed_refs(call: DirectCall, count: int) -> list[ray.ObjectRef]:
    """Return a real ObjectRef for each of a call's ``count`` results, but at least one."""
    return [forwarder.through_relay(call, index, count) for index in range(max(1, count))]


def cancel(real: Callable[..., None], ray_waitable: Any, *, force: bool = False, **options: Any) -> None:
    """Implement ``ray.cancel``. Ray would report the relay's task as cancelled while the call can still run."""
    call = forwarder.call_behind(ray_waitable)
    if call is None or force:
        real(ray_waitable, force=force, **options)
    else:
        sender.cancel(call)


def _close_client(real: Callable[..., None], worker: object) -> None:
    """End the connection of a Ray Client. Of several clients, only the one that was used last has unfinished calls."""
    if forwarder.client is None or forwarder.client.client_worker is worker:
        disconnect(real, worker)
    else:
        real(worker)


DISCONNECTS: dict[str, Callable[..., Any]] = {
    "ray.shutdown": disconnect,
    "ray.util.client.worker.Worker.close": _close_client,
}
"""The hooks for the functions that end a driver's connection, and that of a Ray Client."""


@cache
def prepare_process() -> None:
    """Replace the public name ``ray.cancel``, and make a driver send its remaining calls before it disconnects."""
    ray_private.replace("ray.cancel", wraps(ray.cancel)(partial(cancel, ray.cancel)))
    if not ray_private.is_worker():  # Ray keeps a worker until the relay's tasks have finished
        atexit.register(sender.disconnect)  # a Ray Client exits without closing its connection
        for path, hook in DISCONNECTS.items():
            if not ray_private.hook_in_place({path: hook}):
                logger.warning("this Ray's %s drops unfinished .remote() calls; wait for them with ray.get()", path)
