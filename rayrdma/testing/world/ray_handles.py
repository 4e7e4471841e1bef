"""The simulated Ray's actor classes, handles and methods."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from rayrdma.framework.core.serde.references import RAY_REDUCERS
from rayrdma.framework.core.state_machine.context import forbid_call_in_method
from rayrdma.framework.core.state_machine.methods import RAY_METHODS
from rayrdma.framework.outside.handles import reduce_handle
from rayrdma.model.errors import UsageError
from rayrdma.testing.world import ray_objects
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import NotSimulated
from rayrdma.testing.world.ray_actors import Actor, ActorDefinition
from rayrdma.testing.world.ray_control_store import Worker, current_worker
from rayrdma.testing.world.ray_objects import SimulatedObjectRef
from rayrdma.testing.world.ray_tasks import DEFAULT_GROUP, Arguments, Task

SIMULATED_OPTIONS = frozenset(
    {"name", "namespace", "lifetime", "get_if_exists", "scheduling_strategy", "max_restarts", "max_task_retries"}
    | {"concurrency_groups", "allow_out_of_order_execution", "enable_task_events", "runtime_env"}
    | {"num_cpus", "num_gpus", "memory", "max_concurrency"}
)
"""The actor options that are implemented, or that have no effect because simulated nodes never run out of resources."""


class SimulatedActorClass:
    """``ray.remote(**options)(cls)``. An actor that is not detached ends only with its creator."""

    def __init__(self, kernel: Kernel, cls: type, options: Mapping[str, Any]) -> None:
        self._kernel, self._cls, self._options = kernel, cls, options

    def options(self, **options: Any) -> SimulatedActorClass:
        return SimulatedActorClass(self._kernel, self._cls, {**self._options, **options})

    def remote(self, *args: Any, **kwargs: Any) -> SimulatedActorHandle:
        return self.create(args, kwargs, waits_for_head=True)

    def create(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], waits_for_head: bool) -> SimulatedActorHandle:
        """Create an actor. The process of a task needs no response from the head."""
        forbid_call_in_method("Ray")
        options, worker = self._options, current_worker(self._kernel)
        if options.keys() - SIMULATED_OPTIONS:
            raise NotSimulated(f"a Ray actor with the options {options} is not simulated; see {__name__}")
        inherited = worker.actor.definition.env_vars if isinstance(worker.actor, Actor) else {}
        env_vars = {**inherited, **options.get("runtime_env", {}).get("env_vars", {})}
        arguments = Arguments(self._kernel, args, kwargs)
        store = worker.request() if waits_for_head else worker.store
        if (existing := _find(worker, options.get("name", ""), options.get("namespace"))) is None:
            actor = Actor(store, ActorDefinition(self._cls, options, arguments, worker.job, env_vars))
            if options.get("lifetime") != "detached":
                self._kernel.process.on_exit.append(partial(actor.kill, no_restart=True))
            return SimulatedActorHandle(actor)
        if not options.get("get_if_exists"):
            raise ValueError(f"The name {options['name']} (namespace={options.get('namespace')}) is already taken.")
        return existing


class SimulatedActorHandle:
    """``ray.actor.ActorHandle``."""

    def __init__(self, actor: Actor) -> None:
        self._actor = actor

    def __getattr__(self, name: str) -> SimulatedActorMethod:
        is_own = not name.startswith("__") and callable(getattr(self._actor.definition.cls, name, None))
        if not (is_own or name in RAY_METHODS):
            raise AttributeError(f"'ActorHandle' object has no attribute {name!r}")
        return SimulatedActorMethod(self._actor, name)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SimulatedActorHandle) and other._actor is self._actor

    def __hash__(self) -> int:
        return int(self._actor.id, 16)

    def __repr__(self) -> str:
        return f"Actor({self._actor.definition.cls.__name__}, {self._actor.id})"

    def __reduce__(self) -> tuple[Any, ...]:
        ray_objects.pickled[key := self._actor.id.encode()] = self
        return ray_objects.find_pickled, (key,)


class SimulatedActorMethod:
    """``ray.actor.ActorMethod``. It honours the options that ``@ray.method`` has left on the function."""

    def __init__(self, actor: Actor, name: str, /, **options: Any) -> None:
        self._actor, self._name, self._options = actor, name, options

    def options(self, **options: Any) -> SimulatedActorMethod:
        return SimulatedActorMethod(self._actor, self._name, **options)

    def _option(self, name: str, default: Any) -> Any:
        function = getattr(self._actor.definition.cls, self._name, None)
        value = self._options.get(name)
        return getattr(function, f"__ray_{name}__", default) if value is None else value

    @property
    def _max_task_retries(self) -> int:
        return int(self._option("max_task_retries", self._actor.definition.options.get("max_task_retries", 0)))

    def remote(self, *args: Any, **kwargs: Any) -> Any:
        forbid_call_in_method("Ray")
        actor, kernel = self._actor, self._actor.store.kernel
        kernel.checkpoint()
        current_worker(kernel)
        retried = self._option("retry_exceptions", None) or ()
        task = Task(
            caller=kernel.process,
            method=self._name,
            arguments=Arguments(kernel, args, kwargs),
            group=self._option("concurrency_group", DEFAULT_GROUP),
            retries=self._max_task_retries,
            retried_errors=(Exception,) if retried is True else tuple(retried),
            result=SimulatedObjectRef(kernel, f"{actor.name}.{self._name}"),
        )
        actor.submit(task)
        count = self._option("num_returns", 1)
        return task.result if count == 1 else task.result.split(count) or None


def get_actor(kernel: Kernel, name: str, namespace: str | None = None) -> SimulatedActorHandle:
    """Simulate ``ray.get_actor``."""
    worker = current_worker(kernel)
    worker.request()
    if (handle := _find(worker, name, namespace)) is None:
        raise ValueError(f"Failed to look up actor with name '{name}'.")
    return handle


def kill(kernel: Kernel, actor: SimulatedActorHandle, *, no_restart: bool = True) -> None:
    """Simulate ``ray.kill``."""
    if not isinstance(actor, SimulatedActorHandle):
        raise UsageError(f"ray.kill takes an actor of this simulated cluster, not this {type(actor).__name__}")
    if current_worker(kernel).request() is actor._actor.store:
        actor._actor.kill(no_restart)


def _find(worker: Worker, name: str, namespace: str | None) -> SimulatedActorHandle | None:
    actor = worker.store.actors.get((namespace or worker.job.namespace, name))
    return SimulatedActorHandle(actor) if isinstance(actor, Actor) else None


RAY_REDUCERS[SimulatedActorHandle] = reduce_handle
