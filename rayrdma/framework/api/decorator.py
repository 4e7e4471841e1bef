"""The `replicated` decorator, which turns a plain class into an actor whose state survives crashes.

    @rayrdma.replicated(replicas=3)
    class Inventory:
        def __init__(self):
            self.stock = {}

        def add(self, item, n):
            self.stock[item] = self.stock.get(item, 0) + n
            return self.stock[item]

        @rayrdma.read
        def count(self, item):
            return self.stock.get(item, 0)

    inventory = Inventory.options(name="inventory", get_if_exists=True).remote()
    inventory.add("apple", 3)

Each call is executed exactly once, and the calls made through one handle are executed in order, even across a failover.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import wraps
from pathlib import Path
from typing import Any, TypeVar, cast, overload

from ray.actor import ActorClass

from rayrdma.framework.api.generics import T_co

# Stored pickles refer to `Handle` and `Method` through this module, so it must keep exporting both.
from rayrdma.framework.api.handle import Handle as Handle
from rayrdma.framework.api.handle import Method as Method
from rayrdma.framework.api.options import (
    check_pool,
    check_ray_keywords,
    validated_call_deadline,
    validated_ttl,
    validated_verify,
)
from rayrdma.framework.api.replicated_class import ReplicatedClass, check_not_function
from rayrdma.framework.core.state_machine.methods import BY_STATE_MARKER, READ_ONLY_MARKER, function_of
from rayrdma.framework.earlier.names import pool_of_stored_code
from rayrdma.framework.node.transport import Transport, validated_transport
from rayrdma.framework.persistence.storage_config import check_seconds_options
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.framework.spec.settings import Settings
from rayrdma.model.errors import UsageError, require_integer

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


@overload
def replicated(replicas: type[T_co]) -> ReplicatedClass[type[T_co]]: ...
@overload
def replicated(
    replicas: int = 3,
    memories: int = 3,
    machines: int | None = None,
    state_bytes: int = NO_LIMIT,
    resources: Mapping[str, float] | None = None,
    labels: Mapping[str, str] | None = None,
    storage_path: str | Path | None = None,
    atomic: bool = False,
    flush_seconds: float | None = None,
    keep: float | None = None,
    pool: str | None = None,
    ttl: float | None = None,
    *,
    verify: bool = False,
    call_deadline: float | None = None,
    transport: Transport = "auto",
    ends_with_job: bool = False,
    **ray_options: Any,
) -> Callable[[type[T_co]], ReplicatedClass[type[T_co]]]: ...
def replicated(
    replicas: int | type = 3,
    memories: int = 3,
    machines: int | None = None,
    state_bytes: int = NO_LIMIT,
    resources: Mapping[str, float] | None = None,
    labels: Mapping[str, str] | None = None,
    storage_path: str | Path | None = None,
    atomic: bool = False,
    flush_seconds: float | None = None,
    keep: float | None = None,
    pool: str | None = None,
    ttl: float | None = None,
    *,
    verify: bool = False,
    call_deadline: float | None = None,
    transport: Transport = "auto",
    ends_with_job: bool = False,
    **ray_options: Any,
) -> Callable[[type], ReplicatedClass] | ReplicatedClass:
    """Turn a class into a replicated actor class. Use as ``@replicated`` or ``@replicated(replicas=5)``.

    Every replica executes the same calls in the same order. Put a method's I/O into a `step`. The state, the
    arguments and the results must be picklable. Create an actor with ``Class.remote(...)``. The class attribute
    ``pure_packages`` may list compiled packages that have no effects and no randomness, so that replicas replay them.

    Args:
        replicas: the number of processes that hold a copy of the state. The actor stays available while one of them is
            alive.
        memories: the number of copies of the actor's log. The actor stays available while a majority of them survive.
        machines: the number of nodes to spread the replicas and log copies over. None uses as many nodes as the cluster
            has, up to ``memories``, provided that the actor then survives the loss of any one of them. Otherwise it
            uses only the node on which the actor is created, asks the autoscaler for more, and spreads when they
            arrive. Calls are fastest on a single node.
        state_bytes: the maximum size of the pickled state, in bytes. A call that would exceed it raises UsageError. The
            default value is special and sets no fixed limit: the state may then grow to about a sixth of the node's
            free memory, and a third of the /dev/shm that Ray's object store leaves. For a limit of 512 KiB, which
            equals the default, pass a slightly different number.
        resources: Ray resources that a node must have to host any part of the actor, also when it replaces a lost node.
            None allows any node.
        labels: Ray node labels that a node must have, in the same way as ``resources``.
        storage_path: a directory that all of the actor's nodes share, or a bucket such as ``s3://bucket/folder``.
            Acknowledged calls are stored there, so that a later cluster can restore the actor. A stored actor needs a
            name. None uses the path from `rayrdma.init`, or else the environment variable RAYRDMA_STORAGE_PATH. An
            empty string turns storage off.
        atomic: if True, a method that raises an exception is rolled back. If False, the changes that it made before the
            exception remain, as in plain Python.
        flush_seconds: how many seconds of acknowledged calls may be lost if the whole cluster is lost. Above 0, calls
            do not wait for the storage. None uses the value from `rayrdma.init`, or else 0.
        keep: how many seconds of history to retain in storage, so that ``rayrdma backup --at`` can recover any state
            within that period. None uses the value from `rayrdma.init`, or else the one that an earlier cluster has
            stored. Without either, no extra history is retained.
        ttl: the seconds without a call after which the actor is stopped and its state deleted. None means never.
        pool: the name of a pool. All actors in a pool run in the same processes, so each one costs almost nothing. None
            gives each actor its own processes.
        verify: if True, a call is acknowledged only after a follower has reproduced its outcome, or after the log has
            recorded the resulting state. Calls are slower, but a failover cannot change an acknowledged outcome.
        call_deadline: the seconds for which a call may run in a pool, where it delays the pool's other actors. An actor
            that exceeds it is moved out of the pool. If the actor has taken part in a transaction, it stays, and the
            call fails. None means 2 seconds. Requires ``pool``, here or in ``options``.
        transport: how the replicas reach the copies of the log. "auto" and "tcp" use shared memory within a node and
            TCP between nodes, but only "auto" accepts an existing actor that uses RDMA. "verbs" requires RDMA, even on
            one node. In a pool, the option applies to the whole pool.
        ends_with_job: if True, the actor ends with the job that has created or restored it, as if by ``ray.kill``.
            What it has stored remains. Calls in flight at that time can be lost, and with ``flush_seconds`` also the
            last acknowledged ones. If False, the actor outlives that job.
        **ray_options: the options of a Ray actor, such as ``num_cpus``, ``runtime_env`` or ``lifetime``. The guide
            "Coming from Ray" says what each one does.
    Returns:
        A `ReplicatedClass`, or a decorator that returns one if no class was passed.
    Raises:
        UsageError: an option is invalid or cannot be honoured; ``pool`` is combined with an option for the actor's own
            processes, such as ``replicas`` or ``num_cpus``; the class also has ``@ray.remote``; or it has async
            methods, and ``pool`` or ``atomic`` is set.
    """
    pool = pool_of_stored_code(pool, ray_options)
    check_ray_keywords(replicated, ray_options, "name", "namespace", "get_if_exists")
    cls, replicas = (replicas, 3) if isinstance(replicas, type | ActorClass) else (None, replicas)
    check_not_function(replicas)
    if not (isinstance(replicas, int) and isinstance(memories, int) and min(replicas, memories) > 0):
        raise UsageError(
            f"replicas and memories must be integers >= 1, not {replicas!r} and {memories!r}. The default is 3 of each."
        )

    check_seconds_options(flush_seconds=flush_seconds, keep=keep)
    if machines is not None:
        require_integer(machines, "the number of machines", least=1)
    shape_for(require_integer(state_bytes, "state_bytes"))  # called only to reject an invalid limit early
    settings = Settings(
        replicas,
        memories,
        machines,
        state_bytes,
        dict(resources or {}),
        dict(labels or {}),
        atomic,
        flush_seconds,
        keep,
        validated_ttl(ttl),
        validated_verify(verify),
        validated_call_deadline(call_deadline),
        transport=validated_transport(transport),
    )
    check_pool(pool, settings)
    ray_options["ends_with_job"] = ends_with_job

    def decorate(kind: Any) -> ReplicatedClass:
        return ReplicatedClass(kind, settings, storage_path, pool=pool)._with_defaults(ray_options)

    return decorate if cls is None else decorate(cls)


def _reject_parentheses(decorator: F) -> F:
    """Make a decorator raise TypeError, with the fix, if it is written with empty parentheses."""

    @wraps(decorator)
    def checked(*args: Any, **kwargs: Any) -> Any:
        if not (args or kwargs):
            raise TypeError(f"@rayrdma.{decorator.__name__} takes no options. Remove the parentheses.")
        return decorator(*args, **kwargs)

    return cast(F, checked)


@_reject_parentheses
def read(method: T) -> T:
    """Mark a method of a replicated class as read-only. Use as ``@rayrdma.read``.

    Calls to a read-only method skip the log, so they are faster. The method must not change the actor's state, and
    cannot call `now`, `random`, `send` or `cancel`.

    Args:
        method: the method to mark.
    Returns:
        The method itself.
    Raises:
        UsageError: the method also has ``@rayrdma.by_state``.
    """
    return _mark(method, READ_ONLY_MARKER)


@_reject_parentheses
def by_state(method: T) -> T:
    """Replicate the state that a method leaves, instead of the call. Use as ``@rayrdma.by_state``.

    Only the leader runs the method, so it need not be deterministic: it may read files, use the network or start
    processes. After a failover it may run again, so its outside effects happen at least once. Each call pickles the
    actor's whole state, and logs it apart from the large buffers that have not changed. A `step` does the same
    work without that cost.

    Args:
        method: the method to mark.
    Returns:
        The method itself.
    Raises:
        UsageError: the method also has ``@rayrdma.read``.
    """
    return _mark(method, BY_STATE_MARKER)


def _mark(method: T, marker: str) -> T:
    """Set a marker on a method, and return the method. Raise UsageError if it already has the other marker."""
    other = BY_STATE_MARKER if marker == READ_ONLY_MARKER else READ_ONLY_MARKER
    function = function_of(method)
    if getattr(function, other, False):
        raise UsageError(
            f"{getattr(function, '__qualname__', 'a method')} has both @rayrdma.read and @rayrdma.by_state. "
            "Keep @rayrdma.by_state if it changes the state, and @rayrdma.read otherwise."
        )
    setattr(function, marker, True)
    return method
