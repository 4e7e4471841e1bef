"""The lifecycle of a simulated Ray actor: placement, restarts and death, and what they mean for its calls."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from ray.exceptions import (
    ActorDiedError,
    ActorUnavailableError,
    ActorUnschedulableError,
    RayError,
    RayTaskError,
    TaskCancelledError,
)

from rayrdma.testing.world.kernel import Process
from rayrdma.testing.world.ray_control_store import ControlStore, Worker
from rayrdma.testing.world.ray_nodes import Job, RayNode, random_id
from rayrdma.testing.world.ray_tasks import Arguments, Executor, Task

START_DELAY_S, RESTART_DELAY_S = (0.01, 0.1), (0.2, 1.2)
"""The ranges of the time until an actor's process starts: the first time, and after a death."""
OVERTAKE_PROBABILITY, MAX_OVERTAKE_S = 0.02, 0.003
"""How often a call is held back, so that later ones may overtake it, and for how long. The actor must allow this."""


@dataclass(frozen=True)
class ActorDefinition:
    """The data from which Ray restarts an actor: the plain class, Ray's options and the constructor's arguments."""

    cls: type
    options: Mapping[str, Any]
    arguments: Arguments
    job: Job
    env_vars: dict[str, str]


class Actor:
    """A Ray actor. Creating it registers the name and schedules the first process.

    Attributes:
        ray_node: the node to which the actor is assigned, or None once it is dead.
        process: the process of the current incarnation, if it has started.
    """

    def __init__(self, store: ControlStore, definition: ActorDefinition) -> None:
        self.store, self.definition, self._kernel = store, definition, store.kernel
        self.id = random_id(store.kernel, 16)
        self.name = definition.options.get("name") or f"{definition.cls.__name__}-{self.id[:8]}"
        self._key = definition.options.get("namespace") or definition.job.namespace, self.name
        self._ordered = not definition.options.get("allow_out_of_order_execution")
        self._restarts = 0
        self.ray_node: RayNode | None = None
        self.process: Process | None = None
        self._executor: Executor | None = None  # set while the head considers the actor alive
        self._death: RayError | None = None
        self._tasks: dict[Task, None] = {}  # the calls without a result whose arguments are available
        store.actors[self._key] = self
        self._schedule()

    def submit(self, task: Task) -> None:
        """Send a call once its arguments and the actor are available, and retry it as its options say."""
        task.result.cancel = partial(self._cancel, task)
        if pending := [ref for ref in task.arguments.dependencies.values() if not ref.done]:
            pending[0].when_done(lambda: task.result.done or self.submit(task))  # type: ignore[func-returns-value]
        elif self._death is not None:
            self._fail(task, self._death)
        else:
            self._tasks[task] = None
            self._send(task)

    def kill(self, no_restart: bool) -> None:
        """Simulate ``ray.kill``. The process runs until the request reaches its node."""
        if (process := self.process) is not None:
            self.store.send_from_head(process.node, partial(self._kernel.kill, process))
        if no_restart:
            self._die(actor_died_error("it was killed by `ray.kill`"))

    def lose(self, reason: str) -> None:
        """Restart the actor, or let it die, because the head has learnt that its process or its node is gone."""
        if self._restarts == self.definition.options.get("max_restarts", 0):
            self._die(actor_died_error(reason))
            return
        self._restarts += 1
        self.process = self._executor = None
        for task in [task for task in self._tasks if task.sent_to is not None]:
            task.sent_to, task.running = None, False
            if not task.take_retry():
                self._fail(task, ActorUnavailableError("The actor is restarting", bytes.fromhex(self.id)))
        self._schedule()

    def abandon(self) -> None:
        """Fail all calls at once, because the cluster is gone."""
        self._death = actor_died_error("its cluster was shut down")
        while self._tasks:
            self._tasks.popitem()[0].result.fail(self._death)

    def _schedule(self) -> None:
        strategy = self.definition.options.get("scheduling_strategy")
        usable = {node.id: node for node in self.store.nodes if node.alive and not node.draining}
        if strategy is not None and strategy.node_id in usable:
            self.ray_node = usable[strategy.node_id]
        elif usable and (strategy is None or strategy.soft):
            self.ray_node = self._kernel.random.choice(list(usable.values()))
        else:
            self._die(ActorUnschedulableError("The node specified via NodeAffinitySchedulingStrategy is unavailable"))
            return
        delay_s = self._kernel.random.uniform(*(RESTART_DELAY_S if self._restarts else START_DELAY_S))
        start = partial(self._start, self.ray_node, self._restarts)
        self._kernel.call_later(delay_s, partial(self.store.send_from_head, self.ray_node.node, start))

    def _start(self, ray_node: RayNode, restarts: int) -> None:
        if self._death is not None or restarts != self._restarts or not ray_node.raylet.alive:
            return
        definition, raylet = self.definition, ray_node.raylet
        environ = raylet.environ | definition.env_vars | {"RAY_RAYLET_PID": str(raylet.pid)}
        self.process = process = self._kernel.spawn_process(ray_node.node, self.name, environ)
        process.state[Worker] = Worker(self.store, ray_node, definition.job, self, restarts > 0)
        ray_node.workers[process] = None
        process.on_exit.append(partial(self._on_exit, process, ray_node))
        executor = Executor(self._kernel, process, definition.options.get("concurrency_groups") or {}, self._respond)

        def report(error: RayTaskError | None) -> None:
            self.store.send_to_head(process.node, partial(self._on_created, executor, error))

        self._kernel.spawn(process, partial(executor.run, definition.cls, definition.arguments, report), "main")

    def _on_created(self, executor: Executor, error: RayTaskError | None) -> None:
        if executor.process is not self.process:
            self._kernel.kill(executor.process)
        elif error is not None:  # Ray never restarts an actor whose constructor has raised
            self._die(ActorDiedError(error))
            self._kernel.kill(executor.process)
        else:
            self._executor, tasks = executor, list(self._tasks)
            if self._restarts and not self._ordered:
                self._kernel.random.shuffle(tasks)
            for task in tasks:
                self._send(task)

    def _on_exit(self, process: Process, ray_node: RayNode) -> None:
        def notice() -> None:
            if process is self.process and ray_node.raylet.alive:  # otherwise the head waits for the node's timeout
                self.lose("its worker process has died")

        del ray_node.workers[process]
        self.store.send_to_head(process.node, notice)
        for task in [task for task in self._tasks if task.cancelled]:
            self._cancel(task)

    def _die(self, error: RayError) -> None:
        if self._death is None:
            self._kernel.trace(f"Ray actor {self.name} is dead")
            self._death = error
            self.ray_node = self.process = self._executor = None
            del self.store.actors[self._key]
            for task in list(self._tasks):
                self._fail(task, error)

    def _send(self, task: Task) -> None:
        if not task.caller.alive:
            del self._tasks[task]
        elif (executor := self._executor) is not None:
            task.sent_to, task.running, random = executor, False, self._kernel.random
            send = partial(self.store.messenger.send, task.caller.node, executor.process.node)
            if not self._ordered and random.random() < OVERTAKE_PROBABILITY:
                self._kernel.call_later(random.random() * MAX_OVERTAKE_S, lambda: send(partial(executor.enqueue, task)))
            else:
                send(partial(executor.enqueue, task))

    def _respond(self, executor: Executor, task: Task, data: bytes | None, failed: bool) -> None:
        def receive() -> None:
            if task.sent_to is not executor or task not in self._tasks:  # the caller has given up on this attempt
                return
            if data is None:
                self._send(task)
            else:
                del self._tasks[task]
                task.result.resolve(data, failed)

        self.store.messenger.send(executor.process.node, task.caller.node, receive)

    def _fail(self, task: Task, error: RayError) -> None:
        self._tasks.pop(task, None)
        if self.store.running:
            self.store.send_from_head(task.caller.node, partial(task.result.fail, error))
        else:
            task.result.fail(error)

    def _cancel(self, task: Task) -> None:
        """Cancel a call. Ray interrupts a running method only if it is async, but it no longer retries it."""
        task.cancelled = True
        if not (task.running and task.sent_to is not None and task.sent_to.process.alive):
            self._tasks.pop(task, None)
            task.result.fail(TaskCancelledError())
        elif task.interrupt is not None:
            self.store.messenger.send(task.caller.node, task.sent_to.process.node, task.interrupt)


def actor_died_error(reason: str) -> ActorDiedError:
    """Return Ray's error for the permanent death of an actor."""
    error = ActorDiedError()
    error.error_msg += f"\nThe actor is dead because {reason}."
    return error
