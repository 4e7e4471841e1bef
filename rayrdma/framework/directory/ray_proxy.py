"""The plain Ray actor that ``ray.get_actor`` finds for a stand-alone actor with a name.

The proxy has the actor's name and methods, and forwards each call directly, in order. It holds no replica, so its
callers do not notice a failover. If the proxy itself dies, Ray restarts it but does not retry its calls in flight,
because they may have been executed. They fail, as those of any Ray actor do.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from typing import Any

import ray
from ray.actor import ActorHandle
from ray.exceptions import RayActorError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.ray_tasks import ray_method
from rayrdma.framework.common.scheduler import Job
from rayrdma.framework.core.coroutines.call_table import MAX_SUSPENDED_CALLS
from rayrdma.framework.core.serde.calls import make_portable
from rayrdma.framework.core.state_machine.context import forbid_call_in_method
from rayrdma.framework.directory.killing import end_actor, restart_actor
from rayrdma.framework.directory.proxy_values import keep_packed, load_arguments, packing_arguments
from rayrdma.framework.directory.recovery import router_for
from rayrdma.framework.hosting.reservation import environment_options
from rayrdma.framework.persistence.pool_replay import is_stored
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR
from rayrdma.framework.storage.journal import Moved
from rayrdma.process_state import per_process
from rayrdma.system.ray_support import ray_private
from rayrdma.system.ray_support.nodes import connection

IDENTITY_GROUP = "identity"
"""Ray's concurrency group in which a proxy reports its actor, even while it waits for a slow call."""
STOP_CHECK_INTERVAL_S = 1.0
"""How often a proxy checks whether its actor has stopped, for example because of its ttl."""
_own_proxies: dict[str, tuple[Any, Any]] = per_process(dict)
"""By instance id, the connection to Ray and the handle of each proxy that Ray would stop without that handle."""
_spares_actor = ContextVar("the proxy that is killed leaves its actor running", default=False)


class Proxy:
    """The base of every proxy class. Its names have a prefix, so that they do not hide the actor's methods."""

    def __init__(self, ref: ActorRef) -> None:
        self._rayrdma_router = router_for(ref)
        self._rayrdma_router.load_result = keep_packed
        ray_private.replace(ray_private.HAS_WARNED_OF_BLOCKING, True)
        job = Job(ref.spec.origin, "stop check of a proxy", self._rayrdma_exit_if_stopped, STOP_CHECK_INTERVAL_S)
        job.run_in(STOP_CHECK_INTERVAL_S)

    def __setattr__(self, name: str, value: Any) -> None:
        # Ray's own `__ray_call__` cannot be replaced, and passes the proxy to the user's function.
        if "_rayrdma_router" in vars(self) and not name.startswith(("__ray", "_ray")):
            raise AttributeError(f"cannot set {name} on an actor's proxy; use the handle from rayrdma.get_actor")
        super().__setattr__(name, value)

    @ray_method(concurrency_group=IDENTITY_GROUP)  # type: ignore[untyped-decorator]
    def _rayrdma_ref(self) -> ActorRef:
        return self._rayrdma_router.ref

    def _rayrdma_exit_if_stopped(self) -> None:
        ref = self._rayrdma_router.ref
        try:
            ref.follow()
        except (*ACTOR_GONE_ERRORS, Moved) as error:  # if it is still stored, the next call restores it
            if isinstance(error, Moved) or ref.spec.storage is None or not is_stored(ref.spec.storage.place):
                _kill_only_proxy(ray.get_runtime_context().current_actor)


def _forwarder(method: str, num_returns: int, is_async: bool) -> Callable[..., Any]:
    async def forward_async(self: Proxy, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return await self._rayrdma_router.call_async(method, *load_arguments(args, kwargs), False)
        except Exception as error:
            make_portable(error)
            raise

    def forward_sync(self: Proxy, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return self._rayrdma_router.call(method, *load_arguments(args, kwargs), None, False)
        except Exception as error:
            make_portable(error)
            raise

    forward: Callable[..., Any] = forward_async if is_async else forward_sync
    forward.__name__ = forward.__qualname__ = method
    vars(forward)["__ray_invocation_decorator__"] = packing_arguments
    return forward if num_returns == 1 else ray_method(num_returns=num_returns)(forward)


def _ray_name(name: str, namespace: str | None) -> tuple[str, str | None]:
    """Return the name and the namespace under which Ray lists the proxy of an actor with this full name."""
    if namespace:  # the rest of the name may contain the separator too
        return name.removeprefix(f"{namespace}{NAMESPACE_SEPARATOR}"), namespace
    namespace, _, name = name.rpartition(NAMESPACE_SEPARATOR)
    return name, namespace or None


def _find(name: str, namespace: str | None) -> Any:
    """Return the Ray actor that has a replicated actor's full name, or None."""
    with contextlib.suppress(ValueError):
        return ray.get_actor(*_ray_name(name, namespace))
    return None


def _is_proxy(actor: Any) -> bool:
    return isinstance(actor, ActorHandle) and Proxy._rayrdma_ref.__name__ in dir(actor)


def _label(ref: ActorRef) -> str:
    """Return the name of a method that only this actor's proxy has. A handle shows it even if the proxy is silent."""
    return f"_rayrdma_serves_{ref.spec.origin}"


def check_ray_name_is_free(name: str, namespace: str | None) -> None:
    """Raise ValueError if a plain Ray actor has this full name, which the proxy would need."""
    if (actor := _find(name, namespace)) is not None and not _is_proxy(actor):
        raise ValueError(f"a plain Ray actor has the name {name!r}; use another name, or stop that one with ray.kill")


def publish_proxy(ref: ActorRef) -> None:
    """Start the proxy of a named, stand-alone actor in its namespace or else this job's, unless it is running.

    Unless the actor is detached, the proxy ends with this process, as a plain actor would.
    """
    spec = ref.spec
    if spec.namespace is None or ref.method_suffix or spec.birth in _own_proxies:
        return
    if (actor := _find(ref.name, spec.namespace)) is not None:
        if not _is_proxy(actor) or _label(ref) in dir(actor):
            return
        _kill_only_proxy(actor)  # it belongs to an earlier actor of this name
    returns = dict(spec.returns)
    callable_names = (name for name in spec.reads if not spec.is_property(name))
    methods = {name: _forwarder(name, returns.get(name, 1), bool(spec.waits)) for name in callable_names}
    name, namespace = _ray_name(ref.name, spec.namespace)
    members = {"__module__": __name__, "_rayrdma_hook": _HooksKillOnLoad(), _label(ref): lambda _: None, **methods}
    cls = type(spec.kind.rpartition(".")[2], (Proxy,), members)
    proxy = (
        ray.remote(concurrency_groups={IDENTITY_GROUP: 1})(cls)
        .options(
            name=name,
            namespace=namespace,
            lifetime="detached" if spec.ray.is_detached else None,
            get_if_exists=True,
            num_cpus=0,
            max_restarts=-1,
            max_concurrency=2 * MAX_SUSPENDED_CALLS if spec.waits else 1,
            scheduling_strategy=NodeAffinitySchedulingStrategy(spec.machines[0], soft=True),
            **environment_options(spec),
        )
        .remote(ref)
    )
    if not spec.ray.is_detached:
        _own_proxies[spec.birth] = connection(), proxy


def withdraw_proxy(ref: ActorRef) -> None:
    """Stop an ended actor's proxy, to free its name at once. Proxies in other namespaces exit by themselves."""
    if ref.spec.namespace is None or ref.method_suffix or not forks.has_ray():
        return
    connected, proxy = _own_proxies.pop(ref.spec.birth, (None, None))
    if connected != connection():
        found = _find(ref.name, ref.spec.namespace)
        proxy = found if _label(ref) in dir(found) else None
    if proxy is not None:
        _kill_only_proxy(proxy)


def _kill_only_proxy(proxy: Any) -> None:
    token = _spares_actor.set(True)
    try:
        ray.kill(proxy)
    finally:
        _spares_actor.reset(token)


def kill_replicated(real: Callable[..., None], actor: Any, *, no_restart: bool = True) -> None:
    """Implement ``ray.kill`` for the handle or the proxy of a replicated actor. Leave any other actor to ``real``."""
    if hasattr(type(actor), "_info"):  # a handle
        forbid_call_in_method("Ray")
        ref: ActorRef = actor._info
        if not no_restart:
            return restart_actor(ref)
        end_actor(ref)
        actor._router.require_probe()  # otherwise the handle's next write would have an unknown outcome
        return withdraw_proxy(ref)
    if not _spares_actor.get() and _is_proxy(actor):
        with contextlib.suppress(RayActorError):  # it has been killed already
            ref = ray.get(actor._rayrdma_ref.options(max_task_retries=-1).remote())
            if not no_restart:
                return restart_actor(ref)
            end_actor(ref)
    return real(actor, no_restart=no_restart)


@cache
def hook_ray_kill() -> None:
    """Make ``ray.kill`` accept replicated actors in this process."""
    ray_private.hook_in_place({ray_private.KILL: kill_replicated})


class _HooksKillOnLoad:
    """An attribute of a proxy's class. Ray loads that class in every process that gets the proxy's handle."""

    def __reduce__(self) -> tuple[Any, ...]:
        return hook_ray_kill, ()
