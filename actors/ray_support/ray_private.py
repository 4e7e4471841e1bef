"""The private names of Ray that are used or replaced, each with what happens under a Ray that lacks it.

None of them is needed to import this package, or to keep an object's state. `make test-versions` sees that the oldest
and the newest Ray have them all. One more is imported where it is used, for nothing works without it: the key-value
store `ray.experimental.internal_kv`.
"""

from __future__ import annotations

import contextlib
import pkgutil
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from functools import cache, partial
from typing import Any

import ray

from rayrdma.model.errors import EnvironmentProblem

PRINTS_DEATHS = "ray._private.worker._worker_logs_enabled"
"""Without it Ray prints the death of an actor on a command's standard output."""
CONNECTION_TRIES = "ray._private.ray_constants.NUM_REDIS_GET_RETRIES"
"""Without it a Ray that refuses this process is asked for 20 seconds instead of 5."""
NODE_PARAMETERS = "ray._private.parameter.RayParams"
WORKER_PROGRAM = "ray._private.workers.default_worker"
"""Without one of these two, the workers of our own Ray are no forks, and each takes a second longer to start."""
START_DASHBOARD = "ray._private.services.start_api_server"
DASHBOARD_LACKS = "ray._private.utils.get_dashboard_dependency_error"
"""Without these two, our own Ray starts more slowly, with processes and modules for a dashboard that it lacks."""
ADD_SERIALIZERS = "ray.util.serialization_addons.apply"
"""Without it each process of our own Ray imports Arrow, Pydantic and Starlette at its first call."""
SUBMITTERS = (
    "ray.remote_function.RemoteFunction._remote",
    "ray.actor.ActorClass._remote",
    "ray.actor.ActorHandle._actor_method_call",
)
"""Without these, a replicated method that starts a task or an actor, or calls one, is not refused."""
ACTOR_TABLE = "ray._private.state.actors"
"""Without it `actor_entry` raises: no object can keep the handle of an actor, and messages to a dead one stay due."""
DRAINING_NODES = "ray._private.state.state.get_draining_nodes"
"""Without it an object stays on a drained machine until that is lost."""
GLOBAL_WORKER = "ray._private.worker.global_worker"
"""Without it a driver that runs as root calls over TCP, and cannot join, if Ray runs as another user. And a
program that has started Ray takes no snapshots when it exits."""
AUTO_INIT = "ray._private.auto_init_hook.auto_init_ray", "ray._private.client_mode_hook.auto_init_ray"
"""Without these, a watch or a lease renewal that runs during ``ray.shutdown()`` may start a new Ray."""

_in_background = ContextVar("whether this thread or task must not start a Ray", default=False)


def find(path: str) -> Any:
    """What has this dotted name; None if this Ray lacks it."""
    try:
        return pkgutil.resolve_name(path)
    except (ImportError, AttributeError):
        return None


def replace(path: str, value: Any) -> None:
    """Give a name another value, if this Ray has it."""
    if find(path) is not None:
        owner, _, name = path.rpartition(".")
        setattr(find(owner), name, value)


@contextlib.contextmanager
def replaced(values: Mapping[str, Any]) -> Iterator[None]:
    """`replace` these names meanwhile."""
    usual = {path: find(path) for path in values}
    for path, value in values.items():
        replace(path, value)
    try:
        yield
    finally:
        for path, value in usual.items():
            replace(path, value)


def never_start_ray() -> None:
    """Make Ray's functions raise in this thread or task if Ray is not initialized, instead of starting one.

    A background job cannot rule that out by a check, because the program may shut Ray down at any time.
    """
    _guard_auto_init()
    _in_background.set(True)


@cache
def _guard_auto_init() -> None:
    for path in AUTO_INIT:
        replace(path, partial(_auto_init, find(path)))


def _auto_init(usual: Callable[[], None]) -> None:
    if not _in_background.get():
        usual()
    elif not ray.is_initialized():
        raise EnvironmentProblem("this process is no longer connected to Ray; call ray.init() to continue")


def raylet_socket() -> str | None:
    """Return the path of the socket of this process's Ray node, or None if it has none. Sends no request to Ray."""
    return getattr(getattr(find(GLOBAL_WORKER), "node", None), "raylet_socket_name", None)


def owns_cluster() -> bool:
    """Return whether this process has started its Ray, which then ends with it."""
    return bool(getattr(getattr(find(GLOBAL_WORKER), "node", None), "head", False))


def pickle_by_name(actor_class: Any, name: str) -> None:
    """Make Ray send an actor class, which its module binds to ``name``, by that name instead of by value.

    By value, the pickle names every method, private ones included. A version of this package that lacks one of them
    could then neither call nor restart the actor, nor even be told that its FORMAT differs. That remains so under a Ray
    that keeps the class elsewhere.
    """
    modified = getattr(getattr(actor_class, "__ray_metadata__", None), "modified_class", None)
    if modified is not None:
        modified.__qualname__ = f"{name}.__ray_metadata__.modified_class"


def actor_entry(actor: Any) -> dict[str, Any]:
    """What Ray's control store has of the actor of this handle; empty if it has not heard of the actor yet.

    Raises:
        EnvironmentProblem: this Ray can not be asked for that.
    """
    table, identifier = find(ACTOR_TABLE), getattr(actor, "_actor_id", None)
    if table is None or identifier is None:
        raise EnvironmentProblem(
            f"Ray {ray.__version__} does not tell this rayrdma the state of an actor; take a newer rayrdma, or an "
            "older Ray"
        )
    return dict(table(identifier.hex()))
