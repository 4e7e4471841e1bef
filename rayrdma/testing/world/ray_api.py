"""The functions of the simulated Ray, and their installation for the framework and for the user's code.

Each function finds its cluster through the current process, so several clusters can share a kernel.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any, NoReturn

import ray
from ray.actor import ActorClass, ActorHandle
from ray.experimental import internal_kv
from ray.remote_function import RemoteFunction
from ray.util import metrics
from ray.util.client import ray as ray_client

from rayrdma.framework.caller.remote import ray_hooks, waiting, without_hooks
from rayrdma.framework.code.ray_guard import (
    install_ray_guard,
    redirected,
    refuse_skipped_calls,
    replacement_for,
)
from rayrdma.framework.code.worker_setup import export_worker_setup
from rayrdma.framework.common.threads import prepare_for_shutdown
from rayrdma.framework.core.state_machine.context import in_replicated_method
from rayrdma.framework.directory.ray_proxy import (
    check_ray_name_is_free,
    hook_ray_kill,
    kill_replicated,
    publish_proxy,
    withdraw_proxy,
)
from rayrdma.framework.outside.aliases import alias_of
from rayrdma.model.errors import UsageError
from rayrdma.system.needs import NODE_ID_LABEL
from rayrdma.system.ray_support import ray_private
from rayrdma.system.ray_support.hash_seed import read_worker_seed
from rayrdma.system.ray_support.nodes import run_on_nodes
from rayrdma.testing.world import ray_handles, ray_objects, ray_user_code, ray_worker_setup
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker, framework_modules
from rayrdma.testing.world.ray_actors import Actor
from rayrdma.testing.world.ray_control_store import Worker, current_worker, is_connected
from rayrdma.testing.world.ray_handles import SimulatedActorClass, SimulatedActorHandle
from rayrdma.testing.world.ray_objects import SimulatedObjectRef

RAYLET_PORT = 6380
UNLIMITED_AMOUNT = 2.0**60
"""How many CPUs, GPUs and bytes of memory a simulated node has, so that it can host any class."""
REFUSED_FUNCTIONS = (
    *("shutdown", "nodes", "cluster_resources", "available_resources"),
    "get_runtime_context",
)
"""The functions of Ray that the user's code cannot call. Those that would start Ray implicitly are refused as well."""
REMEDIES = {
    "ray.init": "pass ignore_reinit_error=True",
}


class RuntimeContext:
    """``ray.get_runtime_context()``."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self.namespace, self.gcs_address = worker.job.namespace, worker.store.address
        self.was_current_actor_reconstructed = worker.restarted
        self.runtime_env = {"env_vars": worker.actor.definition.env_vars} if isinstance(worker.actor, Actor) else {}

    @property
    def worker(self) -> SimpleNamespace:
        return SimpleNamespace(mode=ray.SCRIPT_MODE if self._worker.actor is None else ray.WORKER_MODE)

    @property
    def current_actor(self) -> SimulatedActorHandle:
        if not isinstance(self._worker.actor, Actor):
            raise RuntimeError("This method is only available in an actor.")
        return SimulatedActorHandle(self._worker.actor)

    def get_node_id(self) -> str:
        return self._worker.ray_node.id

    def get_job_id(self) -> str:
        return self._worker.job.id

    def get_worker_id(self) -> str:
        return self._worker.id

    def get_actor_id(self) -> str | None:
        return None if self._worker.actor is None else self._worker.actor.id


class Metric:
    """A ``Counter``, ``Gauge`` or ``Histogram`` of ``ray.util.metrics`` that discards its values."""

    def __init__(self, *args: object, **kwargs: object) -> None:
        pass

    def _discard(self, *args: object, **kwargs: object) -> None:
        pass

    set_default_tags = inc = set = observe = _discard


def install(kernel: Kernel, linker: Linker) -> None:
    """Give the framework the simulated Ray, and keep the user's code from reaching the real one."""
    _install_for_framework(kernel, linker)
    _install_key_value_store(kernel, linker)
    _install_for_user(kernel, linker)


def _install_for_framework(kernel: Kernel, linker: Linker) -> None:
    def nodes() -> list[dict[str, Any]]:
        return [
            {
                "NodeID": node.id,
                "Alive": node.alive,
                "NodeManagerAddress": node.node.address,
                "NodeManagerPort": RAYLET_PORT,
                "Resources": dict.fromkeys(("CPU", "GPU", "memory"), UNLIMITED_AMOUNT),
                "Labels": {NODE_ID_LABEL: node.id},
            }
            for node in current_worker(kernel).request().nodes
        ]

    def draining_nodes() -> dict[str, int]:
        return {node.id: 0 for node in current_worker(kernel).request().nodes if node.alive and node.draining}

    def list_named_actors(all_namespaces: bool) -> list[dict[str, str]]:
        return [{"namespace": namespace, "name": name} for namespace, name in current_worker(kernel).request().actors]

    for name, function in _guarded_functions(kernel).items():
        linker.replace(ray, name, function)
    linker.replace(ray, "is_initialized", partial(is_connected, kernel))
    linker.replace(ray, "get_runtime_context", lambda: RuntimeContext(current_worker(kernel)))
    linker.replace(ray, "nodes", nodes)
    linker.allow(ray, "ObjectRef", "ActorID", "remote")
    linker.replace(ray.util, "get_node_ip_address", lambda: kernel.process.node.address)
    linker.replace(ray.util, "list_named_actors", list_named_actors)
    linker.substitute(read_worker_seed, lambda: current_worker(kernel).ray_node.raylet.environ.get("PYTHONHASHSEED"))
    linker.substitute(ray_client, SimpleNamespace(is_connected=lambda: False))
    for metric in metrics.Counter, metrics.Gauge, metrics.Histogram:
        linker.substitute(metric, Metric)
    for module in framework_modules():
        for value in vars(module).values():
            if issubclass(type(value), ActorClass):
                linker.substitute(value, SimulatedActorClass(kernel, value.__ray_actor_class__, value._default_options))

    private_names = {
        ray_private.DRAINING_NODES: draining_nodes,
        ray_private.REMOTE_DECORATOR: ray_private.find(ray_private.REMOTE_DECORATOR),
    }
    linker.substitute(ray_private.find, private_names.get)
    linker.substitute(export_worker_setup, partial(ray_worker_setup.export_worker_setup, kernel))
    linker.substitute(alias_of, ray_objects.SimulatedObjectRef.alias)
    linker.substitute(ray_private.actor_facts, ray_user_code.actor_facts)
    linker.substitute(ray_private.actor_entry, ray_user_code.actor_entry)
    # Here ray.get_actor finds only plain actors, so a named actor needs no proxy.
    for function in publish_proxy, withdraw_proxy, check_ray_name_is_free:
        linker.substitute(function, lambda *_: None)
    # These patch the real Ray once per interpreter, so they must not run now. The simulated functions have their
    # own guard and hook, and never start a cluster.
    linker.substitute(install_ray_guard, lambda: None)
    linker.substitute(without_hooks.prepare_process, lambda: None)
    linker.substitute(ray_hooks.has_hooks, lambda: kernel.process.environ.get(ray_hooks.SWITCH) != "0")
    linker.substitute(ray_private.nested_serialization, nullcontext)
    linker.substitute(ray_private.holds_cpu_while_blocked, lambda: False)
    linker.substitute(prepare_for_shutdown, lambda: None)
    linker.substitute(ray_private.current_task_id, lambda: None)
    linker.substitute(ray_private.is_worker, lambda: False)
    linker.substitute(ray_private.is_worker_exiting, lambda: False)
    linker.substitute(ray_private.has_job_ended, lambda: False)
    linker.substitute(hook_ray_kill, lambda: None)
    linker.substitute(run_on_nodes, lambda nodes, function, *args: [function(*args) for _ in nodes])
    linker.patch(ray_objects, "pickled", {})


def _install_key_value_store(kernel: Kernel, linker: Linker) -> None:
    def locate(key: str | bytes, namespace: str | bytes) -> tuple[dict[tuple[bytes, bytes], bytes], Any]:
        return current_worker(kernel).request().values, (_as_bytes(namespace), _as_bytes(key))

    def put(key: str | bytes, value: str | bytes, overwrite: bool = True, *, namespace: str | bytes) -> bool:
        values, full_key = locate(key, namespace)
        existed = full_key in values
        if overwrite or not existed:
            values[full_key] = _as_bytes(value)
        return existed

    def get(key: str | bytes, *, namespace: str | bytes = "") -> bytes | None:
        values, full_key = locate(key, namespace)
        return values.get(full_key)

    def delete(key: str | bytes, *, namespace: str | bytes) -> int:
        values, full_key = locate(key, namespace)
        return int(values.pop(full_key, None) is not None)

    linker.substitute(internal_kv._internal_kv_put, put)
    linker.substitute(internal_kv._internal_kv_get, get)
    linker.substitute(internal_kv._internal_kv_del, delete)


def _install_for_user(kernel: Kernel, linker: Linker) -> None:
    for name, function in _guarded_functions(kernel).items():
        linker.patch(
            ray,
            name,
            redirected("ray.cancel", partial(without_hooks.cancel, function)) if name == "cancel" else function,
        )
    for name in REFUSED_FUNCTIONS:
        linker.patch(ray, name, partial(_refuse, f"ray.{name}"))
    linker.patch(ray, "init", _init)
    linker.patch(ray, "kill", redirected("ray.kill", partial(kill_replicated, partial(ray_handles.kill, kernel))))
    linker.patch(ray, "get_actor", redirected("ray.get_actor", partial(_get_plain_actor, kernel)))
    linker.patch(ray, "is_initialized", partial(is_connected, kernel))
    for cls, submit in (RemoteFunction, ray_user_code.submit_task), (ActorClass, ray_user_code.create_actor):
        linker.patch(cls, "_remote", redirected(f"{cls.__module__}.{cls.__name__}._remote", partial(submit, kernel)))
    linker.patch(ActorHandle, "_actor_method_call", partial(_refuse, "an actor of a real cluster"))
    for path in ray_private.AUTO_INIT:
        if ray_private.find(path) is not None:
            owner, _, name = path.rpartition(".")
            linker.patch(ray_private.find(owner), name, _refuse_auto_init)


def _guarded_functions(kernel: Kernel) -> dict[str, Callable[..., Any]]:
    """Return the simulated functions that behave differently inside a replicated method, by their names in Ray."""

    def guarded(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        if function is ray_objects.get and args:
            refuse_skipped_calls(args[0])
        if in_replicated_method():
            return replacement_for(f"ray.{function.__name__}")(*args, **kwargs)
        if (hook := getattr(waiting, function.__name__, None)) is not None:
            return hook(partial(function, kernel), *args, **kwargs)
        return function(kernel, *args, **kwargs)

    functions = ray_objects.get, ray_objects.put, ray_objects.wait, ray_handles.get_actor, ray_handles.kill, cancel
    return {function.__name__: partial(guarded, function) for function in functions}


def cancel(kernel: Kernel, ray_waitable: SimulatedObjectRef, *, force: bool = False, recursive: bool = True) -> None:
    """Simulate ``ray.cancel``."""
    ray_objects.check_simulated(kernel, ray_waitable)
    if force and not ray_waitable.is_of_task:
        raise ValueError("force=True is not supported for actor tasks.")
    if ray_waitable.cancel is not None:
        ray_waitable.cancel()


def _get_plain_actor(kernel: Kernel, name: str, namespace: str | None = None) -> SimulatedActorHandle:
    try:
        return ray_handles.get_actor(kernel, name, namespace)
    except ValueError:
        raise UsageError(
            f"this simulated cluster has no plain actor {name!r}; for a replicated one, use rayrdma.get_actor"
        ) from None


def _init(*args: object, ignore_reinit_error: bool = False, **kwargs: object) -> None:
    if not ignore_reinit_error:
        _refuse("ray.init")


def _refuse_auto_init() -> NoReturn:
    """Refuse the real function whose wrapper, which calls this, is about to start Ray."""
    variables = sys._getframe(1).f_locals
    function = variables.get("fn") or variables.get("func")
    name = getattr(function, "__qualname__", "this call")
    if name in ("get", "put", "wait", "cancel"):
        raise UsageError(f"`from ray import {name}` does not work in a simulated cluster; write ray.{name}")
    _refuse(f"Ray's {name}" if function else name)


def _refuse(what: str, /, *args: object, **kwargs: object) -> NoReturn:
    remedy = REMEDIES.get(what, "remove the call, or run the test on a real cluster")
    raise UsageError(f"{what} cannot be used in a simulated cluster; {remedy}")


def _as_bytes(text: str | bytes) -> bytes:
    return text.encode() if isinstance(text, str) else bytes(text)
