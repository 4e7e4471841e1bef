"""The interface through which replicas and managers start the services that look up and create other actors.

Delivering a message may restore its receiver, and a pool controller creates stand-alone actors. Both therefore start
new replicas, which in turn need these services. To keep imports one-way, the lower packages depend only on `Directory`.
Its implementation, `ClusterDirectory` in ``directory/lookup.py``, is an argument of every manager and replica.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from rayrdma.framework.code.bundle import ClassCode
from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.replica.local_calls import LocalCalls
from rayrdma.framework.replica.outbox_view import OutboxView
from rayrdma.framework.spec.actor_spec import ActorSpec, Storage
from rayrdma.framework.spec.settings import Settings


class Dispatcher(Protocol):
    """The background job that delivers an actor's messages and fires its timers while its replica leads."""

    def wake(self) -> None:
        """Make the dispatcher check the outboxes now."""

    def last_error(self, route: tuple[str, Receiver]) -> str:
        """Return the last error that delayed a (sender, receiver) route, or an empty string if nothing has failed."""


class Directory(Protocol):
    """The services that need to find or create actors by name. An implementation must be picklable for Ray."""

    def start_dispatcher(
        self, outboxes: OutboxView, calls: LocalCalls, log_dir: LogDirectory, spec: ActorSpec
    ) -> Dispatcher:
        """Start the outbox dispatcher of a replica. `OutboxDispatcher` describes the arguments."""

    def find_receiver(self, receiver: Receiver, sender: ActorSpec) -> object:
        """Return the reference of an actor, which is restored if necessary, or None if it is gone for good."""

    def delete_children(self, spec: ActorSpec, names: dict[str, str]) -> None:
        """Delete the unnamed children of those among some actors that have expired. Their ``names`` are by actor id."""

    def wait_for_moving_caller(self, actor_id: str) -> None:
        """Return once no live caller is moving this member out of its pool."""

    def start_pool_controller(
        self, name: str, spec: ActorSpec, home: str, stop_pool: Callable[[], None], is_active: Callable[[], bool]
    ) -> None:
        """Start the controller of a pool in the pool's manager. `PoolController` describes the arguments."""

    def build_spec(
        self,
        kind: str,
        first: bytes,
        code: ClassCode,
        settings: Settings,
        storage: Storage | None,
        namespace: str | None,
        name: str,
    ) -> ActorSpec:
        """Choose nodes for a new actor and return its spec. `ActorSpec` describes the arguments of the same names."""
