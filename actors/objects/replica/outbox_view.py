"""Gives the outbox dispatcher read access to a replica's pending messages and timers.

`OutboxView.due` and `OutboxView.is_cancelled` take the replica's lock. The other methods read the live state without
it. That state may be uncommitted, which is harmless: the dispatcher gets the messages themselves only through the log.
"""

from __future__ import annotations

import math

from rayrdma.actors.objects.replica.supervisor import ReplicaSupervisor
from rayrdma.actors.objects.spec.actor_spec import ActorSpec
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outbox_records import Receiver


class OutboxView:
    """The outboxes in one replica's state.

    A *sender* identifies an outbox: it is the actor id of a pooled actor, or an empty string for a stand-alone actor.
    """

    def __init__(self, supervisor: ReplicaSupervisor) -> None:
        self._supervisor = supervisor

    @property
    def is_leader(self) -> bool:
        """Whether the replica is the leader. Only the leader delivers messages."""
        return self._supervisor.is_leader

    @property
    def is_stopped(self) -> bool:
        """Whether the replica has stopped permanently, as opposed to restarting."""
        return self._supervisor.stopped.is_set()

    def due(self) -> tuple[list[tuple[str, Receiver]], list[str], float]:
        """Return the work that is waiting.

        Returns:
            The (sender, receiver) pairs that have messages to deliver, the senders that have an expired timer, and the
            seconds until another sender's timer expires (infinite if there is none).
        """
        with self._supervisor.lock:
            incarnation = self._supervisor.incarnation
            outboxes, now_ns = incarnation.machine.outboxes, incarnation.replica.state.now()
            routes = [(sender, receiver) for sender, outbox in outboxes.items() for receiver in outbox.due]
            timers = {
                sender: due_ns for sender, outbox in outboxes.items() if (due_ns := outbox.next_due_ns) is not None
            }
        next_ns = min((due_ns for due_ns in timers.values() if due_ns > now_ns), default=math.inf)
        return routes, [sender for sender, due_ns in timers.items() if due_ns <= now_ns], (next_ns - now_ns) / 1e9

    def sender_spec(self, sender: str) -> ActorSpec:
        """Return the spec of a sender. Raise KeyError if the sender has left its pool."""
        spec, machine = self._supervisor.spec, self._supervisor.incarnation.machine
        return spec.for_pooled_actor(machine.facts(machine.records[sender])) if isinstance(machine, Pool) else spec

    def outbox(self, sender: str) -> Outbox | None:
        """Return the outbox of a sender, or None if it has none. This does not take the replica's lock."""
        return self._supervisor.incarnation.machine.outboxes.get(sender)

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
