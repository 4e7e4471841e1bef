"""The private names of Ray that this package uses or patches, each with what happens if a Ray version lacks it.

None of them is needed to import this package or to preserve an actor's state. `make test-versions` checks that the
oldest and the newest supported Ray have them all. One more private module is imported where it is used, because nothing
works without it: the key-value store `ray.experimental.internal_kv`.
"""

from __future__ import annotations

import contextlib
import inspect
import pkgutil
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from functools import cache, partial
from itertools import islice
from traceback import walk_stack
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

import ray

from rayrdma.model.errors import EnvironmentProblem

PRINTS_DEATHS = "ray._private.worker._worker_logs_enabled"
"""If Ray lacks this name, it prints an actor's death on the standard output of a rayrdma command."""
CONNECTION_TRIES = "ray._private.ray_constants.NUM_REDIS_GET_RETRIES"
"""If Ray lacks this name, connecting to a cluster that rejects this process fails after 20 seconds instead of 5."""
NODE_PARAMETERS = "ray._private.parameter.RayParams"
WORKER_PROGRAM = "ray._private.workers.default_worker"
"""If Ray lacks either of these two names, the workers of a Ray that we start are not forked, and each takes a second
longer to start.
"""
START_DASHBOARD = "ray._private.services.start_api_server"
DASHBOARD_DEPENDENCY_ERROR = "ray._private.utils.get_dashboard_dependency_error"
"""If Ray lacks these two names, a Ray that we start comes up more slowly, because it loads processes and modules for a
dashboard that is turned off.
"""
ADD_SERIALIZERS = "ray.util.serialization_addons.apply"
"""If Ray lacks this name, each process of a Ray that we start imports Arrow, Pydantic and Starlette at its first call.
"""
SUBMITTERS = (
    "ray.remote_function.RemoteFunction._remote",
    "ray.actor.ActorClass._remote",
    "ray.actor.ActorHandle._actor_method_call",
)
"""If Ray lacks these names, ``.remote()`` calls to replicated actors return the ObjectRefs of a relay."""
ACTOR_TABLE = "ray._private.state.actors"
"""If Ray lacks this name, `actor_entry` raises. A replicated actor then cannot store a Ray actor's handle, and messages
to a dead Ray actor stay in the outbox.
"""
DRAINING_NODES = "ray._private.state.state.get_draining_nodes"
"""If Ray lacks this name, a replicated actor stays on a draining node until the node is lost."""
FREE_RESOURCES = "ray._private.state.available_resources_per_node"
"""If Ray lacks this name, creating an actor that reserves resources waits until they are free on the chosen nodes."""
GLOBAL_WORKER = "ray._private.worker.global_worker"
"""If Ray lacks this name, a driver that runs as root while Ray runs as another user makes its calls over TCP and cannot
join an actor. Also, a program that started Ray takes no snapshots when it exits, and ``ends_with_job`` fails.
"""
AUTO_INIT = "ray._private.auto_init_hook.auto_init_ray", "ray._private.client_mode_hook.auto_init_ray"
"""If Ray lacks these names, a watch or a lease renewal that runs during ``ray.shutdown()`` may start a new Ray."""
REMOTE_DECORATOR = "ray._private.worker._make_remote"
"""If Ray lacks this name, ``@ray.remote`` above ``@rayrdma.replicated`` raises Ray's own, less helpful TypeError."""
KILL = "ray._private.worker.kill"
"""If Ray lacks this name, ``ray.kill`` rejects a replicated actor's handle, and ends only the proxy of a named one."""
HAS_WARNED_OF_BLOCKING = "ray._private.worker.blocking_get_inside_async_warned"
"""If Ray lacks this name, it warns once that a proxy blocks its event loop, when another thread waits."""
EXPORT_SETUP_HOOK = "ray._private.runtime_env.setup_hook.export_setup_func_callable"
RUN_SETUP_HOOK = "ray._private.runtime_env.setup_hook.load_and_execute_setup_hook"
SETUP_HOOK_VARIABLE = "ray._private.ray_constants.WORKER_PROCESS_SETUP_HOOK_ENV_VAR"
"""If Ray lacks these names, `export_setup_hook` raises, and so do the tasks of an actor that has shipped modules."""
EXPORT_FUNCTION = "ray._private.function_manager.FunctionActorManager.export"
"""If Ray lacks this name, an actor's first call of each task blocks all its calls while Ray's head is away."""

_in_background = ContextVar("whether this thread or task must not start a Ray", default=False)


def find(path: str) -> Any:
    """Return the value of a dotted name, or None if the installed Ray lacks it."""
    try:
        return pkgutil.resolve_name(path)
    except (ImportError, AttributeError):
        return None


def replace(path: str, value: Any) -> None:
    """Set a dotted name to ``value``. Do nothing if the installed Ray lacks the name."""
    if find(path) is not None:
        owner, _, name = path.rpartition(".")
        setattr(find(owner), name, value)


@contextlib.contextmanager
def replaced(values: Mapping[str, Any]) -> Iterator[None]:
    """Patch the given dotted names with `replace` for the duration of the ``with`` block."""
    original = {path: find(path) for path in values}
    for path, value in values.items():
        replace(path, value)
    try:
        yield
    finally:
        for path, value in original.items():
            replace(path, value)


def hook_in_place(hooks: Mapping[str, Callable[..., Any]]) -> bool:
    """Make each named function call ``hook(original, *args, **kwargs)``. If one is missing, hook none and return False.

    The function objects keep their identity, so the hooks also apply to names that were imported earlier.
    """
    functions = [inspect.unwrap(find(path)) for path in hooks]
    if not all(type(function) is FunctionType and not function.__closure__ for function in functions):
        return False
    for function, hook in zip(functions, hooks.values(), strict=True):
        original = FunctionType(function.__code__, function.__globals__, function.__name__, function.__defaults__)
        original.__kwdefaults__ = function.__kwdefaults__
        vars(function).setdefault("__signature__", inspect.signature(function))
        function.__kwdefaults__ = {**(function.__kwdefaults__ or {}), "_hook": partial(hook, original)}
        function.__code__ = _call_hook.__code__
    return True


def _call_hook(*args: Any, _hook: Callable[..., Any], **kwargs: Any) -> Any:
    return _hook(*args, **kwargs)


@contextlib.contextmanager
def nested_serialization() -> Iterator[None]:
    """Allow calls to Ray while Ray is serializing a value on this thread. They would reset its record of ObjectRefs."""
    worker = find(GLOBAL_WORKER)
    state = vars(worker.get_serialization_context()._thread_local) if worker.connected else {}
    saved = state.copy()
    state.clear()
    try:
        yield
    finally:
        state.clear()
        state.update(saved)


def holds_cpu_while_blocked() -> bool:
    """Return whether this is the main thread of a Ray task, whose CPU is released only while it waits inside Ray."""
    if threading.current_thread() is not threading.main_thread() or not ray.is_initialized():
        return False
    context = ray.get_runtime_context()
    return context.worker.mode == ray.WORKER_MODE and context.get_actor_id() is None


def is_worker() -> bool:
    """Return whether Ray has started this process to run tasks or an actor."""
    return bool(getattr(_global_worker(), "mode", None) == ray.WORKER_MODE)


def is_worker_exiting() -> bool:
    """Return whether this worker is inside `without_core_worker`, where it can use neither tasks nor objects."""
    return is_worker() and not hasattr(_global_worker(), "core_worker")


@contextlib.contextmanager
def without_core_worker() -> Iterator[None]:
    """Hide Ray's core worker in the block. Once that has stopped, even freeing a handle would end the process."""
    attributes = vars(_global_worker())
    hidden = {name: attributes.pop(name) for name in attributes.keys() & {"core_worker"}}
    try:
        yield
    finally:
        attributes.update(hidden)


def current_task_id() -> object:
    """Return the id of the task or the actor's call that is running in this thread or coroutine; None in a driver."""
    return _global_worker().current_task_id if is_worker() else None


@cache
def _global_worker() -> Any:
    return find(GLOBAL_WORKER)


def never_start_ray() -> None:
    """Make Ray's functions raise in this thread or task if Ray is not initialized, instead of starting one.

    Checking `ray.is_initialized` first is not enough for a background job, because the program may shut Ray down
    between the check and the call.
    """
    _guard_auto_init()
    _in_background.set(True)


@cache
def _guard_auto_init() -> None:
    for path in AUTO_INIT:
        replace(path, partial(_auto_init, find(path)))


def _auto_init(original: Callable[[], None]) -> None:
    if not _in_background.get():
        original()
    elif not ray.is_initialized():
        raise EnvironmentProblem("this process is no longer connected to Ray; call ray.init() to continue")


def is_called_by_ray_remote() -> bool:
    """Return whether the caller runs inside ``ray.remote``'s check of the type of the object that it decorates."""
    code = getattr(find(REMOTE_DECORATOR), "__code__", None)
    frame = inspect.currentframe()
    for _ in range(3):  # skip this function, its caller, and Ray's `is_cython`
        frame = frame.f_back if frame is not None else None
    return frame is not None and frame.f_code is code


def free_resources_by_node() -> dict[str, dict[str, float]] | None:
    """Return the free resources of each node by its id, or None if the installed Ray cannot report them."""
    return None if (report := find(FREE_RESOURCES)) is None else dict(report())


def raylet_socket() -> str | None:
    """Return the path of the socket of this process's Ray node, or None if it has none. Sends no request to Ray."""
    return getattr(getattr(find(GLOBAL_WORKER), "node", None), "raylet_socket_name", None)


def has_job_ended() -> bool:
    """Return whether the driver of this process's job has exited. The processes of a detached actor outlive it."""
    job = ray.get_runtime_context().get_job_id()
    entries = find(GLOBAL_WORKER).gcs_client.get_all_job_info(
        job_or_submission_id=job, skip_submission_job_info_field=True, skip_is_running_tasks_field=True, timeout=10
    )
    return any(entry.is_dead and entry.job_id.hex() == job for entry in entries.values())


def is_validated_by_serve() -> bool:
    """Return whether the caller runs because pydantic checks the type of a field of Ray Serve's configuration."""
    frames = islice(walk_stack(sys._getframe(1)), 1, 3)
    return [frame.f_globals.get("__name__") for frame, _ in frames] == ["pydantic.main", "ray.serve.config"]


def owns_cluster() -> bool:
    """Return whether this process started its Ray cluster, which then stops when the process exits."""
    return bool(getattr(getattr(find(GLOBAL_WORKER), "node", None), "head", False))


def actor_class_by_name(cls: type, name: str, **options: Any) -> Any:
    """Return ``ray.remote(**options)(cls)``, which Ray pickles as a reference to ``name``, not by value.

    Another version of this package must be able to load the class, or it could not even learn that the actor has an
    incompatible format version (`FORMAT`). A by-value pickle names every method, including private ones, which that
    version may lack. If a Ray version stores the class in another attribute, it is still pickled by value.

    Args:
        cls: the implementation of the actor.
        name: the variable of its module to which the caller assigns the result.
        **options: Ray's actor options.
    """
    actor_class = ray.remote(**options)(cls)
    modified = getattr(getattr(actor_class, "__ray_metadata__", None), "modified_class", None)
    if modified is not None:
        modified.__qualname__ = f"{name}.__ray_metadata__.modified_class"
    return actor_class


def actor_entry(actor: Any) -> dict[str, Any]:
    """Return the entry for an actor handle in Ray's control store, or an empty dict if the actor is not registered yet.

    Raises:
        EnvironmentProblem: the installed Ray lacks the private API for this lookup.
    """
    table, identifier = find(ACTOR_TABLE), getattr(actor, "_actor_id", None)
    if table is None or identifier is None:
        raise EnvironmentProblem(
            f"this version of rayrdma cannot read an actor's state from Ray {ray.__version__}; upgrade rayrdma, or "
            "install an older Ray"
        )
    return dict(table(identifier.hex()))


def export_setup_hook(hook: Callable[[], None], by_value: Iterable[ModuleType]) -> dict[str, str]:
    """Store a function in the cluster, and return the environment variable that makes a new worker call it.

    Args:
        by_value: the modules that the worker need not be able to import.
    Raises:
        EnvironmentProblem: the installed Ray lacks the private API for this.
    """
    if None in map(find, (EXPORT_SETUP_HOOK, RUN_SETUP_HOOK, SETUP_HOOK_VARIABLE, GLOBAL_WORKER)):
        raise EnvironmentProblem(
            f"this version of rayrdma cannot ship modules to the workers of Ray {ray.__version__}; upgrade rayrdma, or "
            "install an older Ray"
        )
    for module in by_value:
        ray.cloudpickle.register_pickle_by_value(module)
    return dict(find(EXPORT_SETUP_HOOK)({}, hook, _global_worker())["env_vars"])


class MethodFacts(NamedTuple):
    """The defaults of a Ray actor's method, and whether it accepts the ``number`` of a message."""

    num_returns: int | str
    retries: int
    takes_number: bool


class ActorFacts(NamedTuple):
    """What is known of a Ray actor. ``name`` is empty if it has none."""

    actor_id: str
    class_name: str
    name: str
    methods: dict[str, MethodFacts]


def accepts_number(parameters: Iterable[inspect.Parameter]) -> bool:
    """Return whether a function with these parameters accepts the keyword argument ``number``."""
    return any(each.name == "number" or each.kind is each.VAR_KEYWORD for each in parameters)


def actor_facts(actor: Any) -> ActorFacts:
    """Return the facts about an actor, from its handle and from Ray's control store."""
    methods = {}
    for name, parameters in actor._ray_method_signatures.items():
        method = getattr(actor, name)
        if hasattr(method, "remote"):  # the handle's own attributes, such as __init__, hide methods
            methods[name] = MethodFacts(method._num_returns, method._max_task_retries or 0, accepts_number(parameters))
    class_name = actor._ray_actor_creation_function_descriptor.class_name
    return ActorFacts(actor._actor_id.hex(), class_name, actor_entry(actor).get("Name", ""), methods)
