"""The plain Ray actor that ``ray.get_actor`` finds for a stand-alone actor with ``lifetime="detached"``.

The proxy has the actor's name and methods, and forwards each call directly, in order. It holds no replica, so its
callers do not notice a failover. If the proxy itself dies, Ray restarts it but does not retry its calls in flight,
because they may have been executed. They fail, as those of any Ray actor do.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

import ray
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.objects.common.scheduler import Job
from rayrdma.actors.objects.directory.call_router import CallRouter
from rayrdma.actors.objects.directory.recovery import ACTOR_GONE_ERRORS
from rayrdma.actors.objects.hosting.gateway import ray_method
from rayrdma.actors.objects.hosting.reservation import environment_options
from rayrdma.actors.objects.persistence.pool_replay import is_stored
from rayrdma.actors.objects.refs.actor_ref import ActorRef
from rayrdma.actors.objects.spec.names import NAMESPACE_SEPARATOR
from rayrdma.actors.ray_support import ray_private
from rayrdma.replication.coroutines.call_table import MAX_SUSPENDED_CALLS
from rayrdma.replication.serde.calls import make_portable
from rayrdma.storage.journal import Moved

IDENTITY_GROUP = "identity"
"""Ray's concurrency group in which a proxy reports its actor id, even while it waits for a slow call."""
STOP_CHECK_INTERVAL_S = 1.0
"""How often a proxy checks whether its actor has stopped, for example because of its ttl."""


class Proxy:
    """The base of every proxy class. Its names have a prefix, so that they do not hide the actor's methods."""

    def __init__(self, ref: ActorRef) -> None:
        self._rayrdma_router = CallRouter(ref)
        ray_private.replace(ray_private.HAS_WARNED_OF_BLOCKING, True)
        job = Job(ref.spec.origin, "stop check of a proxy", self._rayrdma_exit_if_stopped, STOP_CHECK_INTERVAL_S)
        job.run_in(STOP_CHECK_INTERVAL_S)

    def __setattr__(self, name: str, value: Any) -> None:
        # Ray's own `__ray_call__` cannot be replaced, and passes the proxy to the user's function.
        if "_rayrdma_router" in vars(self) and not name.startswith(("__ray", "_ray")):
            raise AttributeError(f"cannot set {name} on an actor's proxy; use the handle from rayrdma.get_actor")
        super().__setattr__(name, value)

    @ray_method(concurrency_group=IDENTITY_GROUP)  # type: ignore[untyped-decorator]
    def _rayrdma_actor_id(self) -> str:
        return self._rayrdma_router.ref.spec.origin

    def _rayrdma_exit_if_stopped(self) -> None:
        ref = self._rayrdma_router.ref
        try:
            ref.follow()
        except (*ACTOR_GONE_ERRORS, Moved) as error:  # if it is still stored, the next call restores it
            if isinstance(error, Moved) or ref.spec.storage is None or not is_stored(ref.spec.storage.place):
                ray.kill(ray.get_runtime_context().current_actor)


def _forwarder(method: str, num_returns: int, is_async: bool) -> Callable[..., Any]:
    async def forward_async(self: Proxy, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return await self._rayrdma_router.call_async(method, args, kwargs, False)
        except Exception as error:
            make_portable(error)
            raise

    def forward_sync(self: Proxy, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return self._rayrdma_router.call(method, args, kwargs, None, False)
        except Exception as error:
            make_portable(error)
            raise

    forward: Callable[..., Any] = forward_async if is_async else forward_sync
    forward.__name__ = forward.__qualname__ = method
    return forward if num_returns == 1 else ray_method(num_returns=num_returns)(forward)


def _find(name: str) -> Any:
    """Return the Ray actor that has a replicated actor's full name, or None."""
    namespace, _, short_name = name.rpartition(NAMESPACE_SEPARATOR)
    with contextlib.suppress(ValueError):
        return ray.get_actor(short_name, namespace or None)
    return None


def _is_proxy(actor: Any) -> bool:
    return Proxy._rayrdma_actor_id.__name__ in dir(actor)


def _serves(proxy: Any, ref: ActorRef) -> bool:
    with contextlib.suppress(RayError):
        return bool(ray.get(proxy._rayrdma_actor_id.options(max_task_retries=-1).remote()) == ref.spec.origin)
    return False


def check_ray_name_is_free(name: str) -> None:
    """Raise ValueError if a plain Ray actor has this full name, which the proxy would need."""
    if (actor := _find(name)) is not None and not _is_proxy(actor):
        raise ValueError(f"a plain Ray actor has the name {name!r}; use another name, or stop that one with ray.kill")


def publish_proxy(ref: ActorRef) -> None:
    """Start the proxy of a detached, named actor in its namespace or else this job's, unless it is running."""
    spec = ref.spec
    if not spec.ray.is_detached or spec.namespace is None:
        return
    if (actor := _find(ref.name)) is not None:
        if not _is_proxy(actor) or _serves(actor, ref):
            return
        ray.kill(actor)  # it belongs to an earlier actor of this name
    returns = dict(spec.returns)
    callable_names = (name for name in spec.reads if not spec.is_property(name))
    methods = {name: _forwarder(name, returns.get(name, 1), bool(spec.waits)) for name in callable_names}
    namespace, _, name = ref.name.rpartition(NAMESPACE_SEPARATOR)
    cls = type(spec.kind.rpartition(".")[2], (Proxy,), {"__module__": __name__, **methods})
    ray.remote(concurrency_groups={IDENTITY_GROUP: 1})(cls).options(
        name=name,
        namespace=namespace or None,
        lifetime="detached",
        get_if_exists=True,
        num_cpus=0,
        max_restarts=-1,
        max_concurrency=2 * MAX_SUSPENDED_CALLS if spec.waits else 1,
        scheduling_strategy=NodeAffinitySchedulingStrategy(spec.machines[0], soft=True),
        **environment_options(spec),
    ).remote(ref)


def withdraw_proxy(ref: ActorRef) -> None:
    """Stop a stopped actor's proxy, to free its name at once. Proxies in other namespaces exit by themselves."""
    if ref.spec.ray.is_detached and (actor := _find(ref.name)) is not None and _is_proxy(actor) and _serves(actor, ref):
        ray.kill(actor)
