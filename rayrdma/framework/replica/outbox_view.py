"""Gives the outbox dispatcher read access to a replica's pending messages and timers.

`poll`, `check_loads`, `deliver_to_ray` and `is_cancelled` take the replica's lock. The others read without it.
The state may be uncommitted, which is harmless: the dispatcher gets the messages themselves only through the log.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from typing import TypeAlias

from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import Message, Receipt, Receiver
from rayrdma.framework.replica.message_calls import MessageLauncher, deliver
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.head_requests import call_with_lock

PendingWork: TypeAlias = tuple[Sequence[Receiver], float]
"""The receivers for which a sender has due messages, and the log time of its next timer in nanoseconds, or infinity."""


class OutboxView:
    """The outboxes in one replica's state.

    A *sender* identifies an outbox: it is the actor id of a pooled actor, or an empty string for a stand-alone actor.

    Attributes:
        refused: the final refusals that have yet to be delivered in place of messages, by route and message number.
    """

    def __init__(self, supervisor: ReplicaSupervisor, name: str, launcher: MessageLauncher) -> None:
        self.refused: dict[tuple[tuple[str, Receiver], int], bytes] = {}
        self._launcher = launcher
        self._name = name
        self._supervisor = supervisor

    @property
    def is_leader(self) -> bool:
        """Whether the replica is the leader. Only the leader delivers messages."""
        return self._supervisor.is_leader

    @property
    def is_stopped(self) -> bool:
        """Whether the replica has stopped permanently, as opposed to restarting."""
        return self._supervisor.stopped.is_set()

    @property
    def is_stored(self) -> bool:
        """Whether the senders are stored."""
        return self._supervisor.spec.storage is not None

    def poll(self, senders: Iterable[str], is_full: bool) -> tuple[dict[str, PendingWork], int]:
        """Return the pending work of some senders, and the log time in nanoseconds. Only one thread may poll.

        Args:
            senders: the senders to include besides those whose outboxes may have changed since the previous poll.
            is_full: whether to include every sender that has an outbox.
        """
        with self._supervisor.lock:
            incarnation = self._supervisor.incarnation
            machine, outboxes = incarnation.machine, incarnation.machine.outboxes
            changed = machine.take_changed_outboxes() if isinstance(machine, Pool) else None
            included = dict.fromkeys(chain(outboxes if is_full or changed is None else changed, senders))
            return {sender: _pending_work(outboxes.get(sender)) for sender in included}, incarnation.replica.state.now()

    def sender_name(self, sender: str) -> str:
        """Return the name under which receivers know a sender. Raise KeyError if the sender has left its pool.

        It includes the storage name, because a backup that is restored under another name has the same actor id but is
        a different sender.
        """
        spec, machine = self._supervisor.spec, self._supervisor.incarnation.machine
        if isinstance(machine, Pool):
            name = machine.records[sender].name
            return f"{sender} {name if spec.storage else ''}"
        return f"{spec.origin} {spec.storage.name if spec.storage else ''}"

    def namespace(self, sender: str) -> str | None:
        """Return the namespace of a sender; None if it has none, or has left its pool."""
        if not isinstance(machine := self._supervisor.incarnation.machine, Pool):
            return self._supervisor.spec.namespace
        return None if (record := machine.records.get(sender)) is None else record.namespace

    def sender_spec(self, sender: str) -> ActorSpec:
        """Return the spec of a sender. Raise KeyError if the sender has left its pool."""
        spec, machine = self._supervisor.spec, self._supervisor.incarnation.machine
        return spec.for_pooled_actor(machine.facts(machine.records[sender])) if isinstance(machine, Pool) else spec

    def address(self, sender: str) -> Receiver:
        """Return where a sender gets replies. Raise KeyError if it has left its pool."""
        machine = self._supervisor.incarnation.machine
        return self.sender_spec(sender).address(
            machine.records[sender].name if isinstance(machine, Pool) else self._name
        )

    def outbox(self, sender: str) -> Outbox | None:
        """Return the outbox of a sender, or None if it has none. This does not take the replica's lock."""
        return self._supervisor.incarnation.machine.outboxes.get(sender)

    def check_loads(self, sender: str, answer: bytes) -> None:
        """Raise the error with which a sender would fail to load a message's result."""

        def load_answer() -> None:
            with self._launcher.code.importing(sender):
                load(answer)

        call_with_lock(self._supervisor.lock, load_answer)

    def deliver_to_ray(self, sender: str, receiver: Receiver, message: Message) -> Receipt:
        """Pass a due message to the launcher, and return or raise what `message_calls.deliver` does."""
        with self._supervisor.lock:
            outbox = self.outbox(sender)
            name = "" if outbox is None else outbox.name_of(message.number)
            if not name and not self.is_leader:  # it may lag behind the upgrade that precedes the message
                raise EnvironmentProblem("this replica no longer leads")
        is_cancelled = partial(self.is_cancelled, sender, receiver, message.number)
        return deliver(self._supervisor, self._launcher, (sender, name), receiver, message, is_cancelled)

    def is_cancelled(self, sender: str, receiver: Receiver, number: int) -> bool:
        """Return whether a committed call has cancelled the message that is being delivered to a receiver."""
        if (outbox := self.outbox(sender)) is None or not outbox.is_cancelled(receiver, number):
            return False
        with self._supervisor.lock:
            outbox, state = self.outbox(sender), self._supervisor.incarnation.replica.state
            return state.uncommitted is None and outbox is not None and outbox.is_cancelled(receiver, number)

    def has_member(self, actor_id: str) -> bool:
        """Return whether the replica belongs to a pool that contains the given actor."""
        machine = self._supervisor.incarnation.machine
        return isinstance(machine, Pool) and actor_id in machine.records


def _pending_work(outbox: Outbox | None) -> PendingWork:
    if outbox is None:
        return (), math.inf
    return [*outbox.due], math.inf if (due_ns := outbox.next_due_ns) is None else due_ns
