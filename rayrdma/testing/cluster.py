"""`SimulatedCluster`, the public interface of the simulation."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine, Iterable
from contextlib import ExitStack
from types import TracebackType
from typing import Any, Self

from rayrdma.framework.api.handle import Handle
from rayrdma.framework.directory.recovery import restore_all
from rayrdma.framework.persistence.storage_config import STORAGE_PATH_VARIABLE
from rayrdma.framework.primitives.base import Primitive
from rayrdma.framework.steps.step import REPLACEMENTS, Step, without_decorators
from rayrdma.model.errors import EnvironmentProblem, UsageError, require_integer
from rayrdma.testing import ended, real_locks, user_locks
from rayrdma.testing.deadlock import DeadlockDetector, name_permit_holders
from rayrdma.testing.faults import FaultInjector
from rayrdma.testing.idle_time import IdleTimeSkipper
from rayrdma.testing.interleaving import run_interleaved
from rayrdma.testing.older_locks import OlderLocks
from rayrdma.testing.replicas import Replicas
from rayrdma.testing.world.world import World

LEADER_TIMEOUT_S, LEADER_POLL_S = 20.0, 0.05
POWER_OUTAGE_S = 5.0


class SimulatedCluster:
    """A Ray cluster in this process, on virtual time, for testing replicated actors and the code that calls them.

    Inside the ``with`` block, ``Class.remote()``, handles, primitives, ``get_actor``, ``send`` and ``transaction`` work
    as they do on Ray, because the same code runs. Only Ray, the network, the disk and the clock are simulated. The same
    seed gives the same run. A test that deadlocks raises `Deadlock`. Virtual time starts at 2030-01-01.

    Args:
        seed: decides the order of concurrent events, and the faults.
        faults: whether to kill and pause replicas while the test calls them. Callers must not notice these faults.
        nodes: the number of nodes. The test runs on the first.
        storage: whether named actors are stored by default, as if ``RAYRDMA_STORAGE_PATH`` were set. Every storage
            path refers to a simulated disk.
    Raises:
        UsageError: on entering, if Ray is connected or another simulated cluster is running. On leaving, and in
            `kill_leader` and `restart`, if an actor's replicas differ in a way that the framework does not repair.
    """

    def __init__(self, seed: int = 0, faults: bool = False, *, nodes: int = 1, storage: bool = True) -> None:
        self.seed, self._faults = require_integer(seed, "seed", 0), faults
        self._nodes, self._storage = require_integer(nodes, "nodes", 1), storage
        self._running: World | None = None

    def __repr__(self) -> str:
        return (
            f"SimulatedCluster(seed={self.seed}, faults={self._faults}, nodes={self._nodes}, storage={self._storage})"
        )

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            ended.guard_real_ray()
            self._running = world = stack.enter_context(World(self.seed, self._nodes))
            stack.callback(setattr, self, "_running", None)
            stack.callback(REPLACEMENTS.clear)
            if self._storage:
                world.kernel.process.environ[STORAGE_PATH_VARIABLE] = str(world.disk.path)
            ended.install(world.linker)
            user_locks.install(world.kernel, world.linker)
            self._older_locks = OlderLocks(world.linker)
            real_locks.install(world.kernel, world.linker)
            name_permit_holders(world.kernel, world.linker)
            self._replicas = Replicas(world)
            self._deadlocks = DeadlockDetector(world.kernel, self._replicas)
            self._idle_time = IdleTimeSkipper(world, self._deadlocks, self._replicas)
            if self._faults:
                FaultInjector(world)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        crashes = self._world.kernel.crashes
        with self._stack:
            if error is None and not (crashes or self._world.kernel.aborted):
                self._replicas.catch_up()
                self._replicas.check_agreement()
        if error is not None:
            error.add_note(f"to replay this run, use {self!r}")
        for name, crash in crashes[:1]:
            raise EnvironmentProblem(f"{name} failed with {crash!r} in {self!r}; report this as a bug") from crash

    @property
    def _world(self) -> World:
        if self._running is None:
            raise UsageError("this simulated cluster is not running; call its methods inside `with cluster:`")
        return self._running

    @property
    def now(self) -> float:
        """The virtual seconds since the cluster was entered."""
        return self._world.kernel.now

    def advance(self, seconds: float) -> None:
        """Let virtual time pass. Timers fire, messages are delivered, and leases and ttls run out."""
        if not isinstance(seconds, int | float) or not 0 <= seconds < float("inf"):
            raise UsageError(f"advance needs a finite, non-negative number of seconds, not {seconds!r}")
        self._world.kernel.sleep(seconds)

    def run(self, *callers: Coroutine[Any, Any, Any] | Callable[[], Any]) -> list[Any]:
        """Run callers concurrently, interleaved by the seed, and return their results in order.

        Args:
            callers: coroutines, which share one event loop and use ``call_async``; or functions without arguments,
                which get a simulated thread each and may make blocking calls.
        Raises:
            Deadlock: all the unfinished callers wait for something that cannot happen.
            Exception: the first exception that a caller raises. The other callers are cancelled.
        """
        try:
            for caller in callers:
                if inspect.iscoroutinefunction(caller):
                    raise UsageError(f"cluster.run needs a coroutine; pass {getattr(caller, '__name__', 'function')}()")
                if not (inspect.iscoroutine(caller) or callable(caller)):
                    hint = "; write cluster.run(*callers)" if isinstance(caller, Iterable) else ""
                    raise UsageError(f"cluster.run needs coroutines or functions, not {type(caller).__name__}{hint}")
            kernel = self._world.kernel
            self._older_locks.wrap_for(callers)
        except UsageError:
            for coroutine in filter(inspect.iscoroutine, callers):
                coroutine.close()
            raise
        return run_interleaved(kernel, self._deadlocks, callers)

    def replace_step(self, step: Callable[..., Any], replacement: Callable[..., Any]) -> None:
        """Run another function wherever a step would run, until this cluster ends.

        Args:
            step: a function with ``@rayrdma.step``.
            replacement: any callable, such as a closure or a mock. It is not copied, so the test can inspect it. It
                may be async only if the step is.
        """
        kernel = self._world.kernel
        found = without_decorators(step)
        if not (isinstance(found, Step) and callable(replacement)):
            raise UsageError("replace_step needs a function with @rayrdma.step, and a function to run instead")
        if inspect.iscoroutinefunction(replacement) and not inspect.iscoroutinefunction(found.__wrapped__):
            raise UsageError(f"the step {found.__name__} is not async; replace it by an ordinary function")
        kernel.trace(f"the step {found.__name__} is replaced")
        REPLACEMENTS[found.__module__, found.__name__] = replacement

    def kill_leader(self, actor: Handle | Primitive) -> None:
        """Kill the process of an actor's leader, as ``kill -9`` would. Another replica takes over.

        For a pooled actor or a primitive, this is the leader of its pool.
        """
        kernel, handle = self._world.kernel, actor._actor if isinstance(actor, Primitive) else actor
        if not isinstance(handle, Handle):
            hint = f"; pass rayrdma.get_actor({handle!r})" if isinstance(handle, str) else ""
            raise UsageError(f"kill_leader needs an actor's handle or a primitive, not {type(actor).__name__}{hint}")
        self._replicas.check_agreement()
        deadline = kernel.now + LEADER_TIMEOUT_S
        while kernel.now < deadline:
            if (leader := Handle.status(handle).leader) is not None and leader.pid in kernel.processes:
                return kernel.kill(kernel.processes[leader.pid])
            kernel.sleep(LEADER_POLL_S)
        raise UsageError(f"{handle!r} has no leader outside the test's own process; leave the joined replica first")

    def restart(self) -> None:
        """Cut the power of all nodes for five seconds, then start a new cluster on the same storage.

        The disk loses whatever was not synced. Stored actors and their timers resume, as after ``rayrdma resume``, and
        existing handles keep working. If an actor cannot be restored, its next use raises the cause. Other actors are
        lost. The test's own process survives.
        """
        world = self._world
        self._replicas.check_agreement()
        world.lose_power()
        world.kernel.sleep(POWER_OUTAGE_S)
        world.start_cluster()
        for path in list(self._replicas.storage_paths):
            list(restore_all(path))
