"""The trial of a command on a restored copy of an actor, which reveals most methods that cannot be replayed (rule E5).

A replica that starts from a snapshot has objects at other addresses, and sets in another order. The trial's copy has
the same differences.
"""

from __future__ import annotations

from typing import Any

from rayrdma.replication.consensus.interface import Call
from rayrdma.replication.serde.set_order import reorder_sets
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.atomic import AtomicMachine
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outcomes import StateDigester, state_digest

TRIAL_DIFFERS = (
    "leaves a different state when it is repeated on a copy, so it depends on the order of a set, on its process "
    "(as perf_counter does), or on a global that should be in self"
)


def copy_for_trial(actor: ActorMachine, value: Any, outbox: bytes, is_atomic: bool) -> ActorMachine:
    """Return a state machine with a copy of an actor's instance and serialized outbox from before a command."""
    copy = (AtomicMachine if is_atomic else ActorMachine)(None, actor.is_interruptible)
    copy.replace_state(value, Outbox(outbox))
    return copy


def reproduces(actor: ActorMachine, call: Call, copy: ActorMachine, expected: StateDigester) -> bool:
    """Return whether a command that ``actor`` has just executed leaves the same state when a copy replays it.

    Args:
        copy: a copy of the actor from before the command.
        expected: returns the actor's digest, or 0 if it has none.
    """
    reorder_sets(copy.value, actor.value)
    copy.execution = actor.execution
    with actor.execution.replaying():
        copy.call(*call)
    return state_digest(copy.digest) == expected() or not expected()
