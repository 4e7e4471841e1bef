"""The user's own tasks and plain actors on the simulated Ray. Resources and placement are ignored."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any

from ray.exceptions import TaskCancelledError, WorkerCrashedError

from rayrdma.framework.core.state_machine.methods import RAY_METHODS
from rayrdma.lazy_annotations import signature_of
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support.head_requests import ask_head
from rayrdma.system.ray_support.ray_private import ActorFacts, MethodFacts, accepts_number
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.ray_control_store import current_worker
from rayrdma.testing.world.ray_handles import SIMULATED_OPTIONS, SimulatedActorClass, SimulatedActorHandle
from rayrdma.testing.world.ray_objects import SimulatedObjectRef

DEFAULT_MAX_RETRIES = 3


class TaskWorker:
    """The process that runs one task. Like an actor that is not detached, it ends with its creator."""

    def run(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)


def submit_task(kernel: Kernel, function: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
    """Simulate ``RemoteFunction._remote``."""
    if function._is_generator:
        raise UsageError("a generator task cannot be used in a simulated cluster; run the test on a real cluster")
    retries = options.get("max_retries", DEFAULT_MAX_RETRIES)
    worker_options = {"max_restarts": retries, "runtime_env": options.get("runtime_env") or {}}
    _export(kernel, function)
    worker = SimulatedActorClass(kernel, TaskWorker, worker_options).create((), {}, waits_for_head=False)
    run = worker.run.options(max_task_retries=retries, retry_exceptions=options.get("retry_exceptions"))
    attempt = run.remote(function._function, *args or (), **kwargs or {})
    result = SimulatedObjectRef(kernel, function._function.__name__)
    result.is_of_task = True
    result.cancel = partial(result.fail, TaskCancelledError())

    def finish() -> None:
        if worker._actor.process is None:
            result.fail(WorkerCrashedError())
        result.resolve(attempt._data, attempt.failed)

    attempt.when_done(finish)
    result.when_done(partial(worker._actor.kill, no_restart=True))
    count = options.get("num_returns", 1)
    return result if count == 1 else result.split(count) or None


def _export(kernel: Kernel, function: Any) -> None:
    """Make the request with which a process stores a function in the head, at its first use."""
    worker = current_worker(kernel)
    exported = kernel.process.state.setdefault((_export, worker), set())
    if function not in exported:
        ask_head(function, worker.request)
        exported.add(function)


def create_actor(kernel: Kernel, cls: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
    """Simulate ``ActorClass._remote``."""
    known = SIMULATED_OPTIONS - {"scheduling_strategy"}
    given = {name: value for name, value in (cls._default_options | options).items() if value is not None}
    simulated = SimulatedActorClass(
        kernel, cls.__ray_actor_class__, {name: given[name] for name in given.keys() & known}
    )
    return simulated.remote(*args or (), **kwargs or {})


def actor_facts(handle: SimulatedActorHandle) -> ActorFacts:
    """Simulate `ray_private.actor_facts`."""
    current_worker(handle._actor.store.kernel).request()
    definition = handle._actor.definition
    retries = definition.options.get("max_task_retries", 0)
    methods = {
        name: MethodFacts(
            getattr(function, "__ray_num_returns__", 1),
            getattr(function, "__ray_max_task_retries__", retries),
            accepts_number(signature_of(function).parameters.values()),
        )
        for name, function in inspect.getmembers(definition.cls, inspect.isfunction)
    }
    methods |= dict.fromkeys(RAY_METHODS, MethodFacts(1, retries, False))
    return ActorFacts(handle._actor.id, definition.cls.__name__, definition.options.get("name", ""), methods)


def actor_entry(handle: SimulatedActorHandle) -> dict[str, Any]:
    """Simulate `ray_private.actor_entry`."""
    return {"State": "ALIVE" if handle._actor._death is None else "DEAD", "NumRestarts": handle._actor._restarts}
