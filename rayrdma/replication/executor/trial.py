"""The trial of a command on a restored copy of an actor, which reveals most methods that cannot be replayed (rule E5).

A replica that starts from a snapshot has objects at other addresses, and sets in another order. The trial's copy has
the same differences.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from types import FunctionType, MethodType, ModuleType
from typing import Any

from rayrdma.replication.consensus.interface import Call
from rayrdma.replication.serde.awaitables import LOOP_TYPES
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.atomic import AtomicMachine
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outcomes import state_digest

MAX_SEARCHED_PARTS = 200_000
"""How many objects of a state are searched for sets."""
TABLE_GROWTH_FACTOR = 8
"""By what factor the hash table of a copy's set is enlarged, which changes the order of its elements."""
_SHARED_TYPES = type, ModuleType, FunctionType, MethodType, *LOOP_TYPES


def copy_for_trial(actor: ActorMachine, value: Any, outbox: bytes, is_atomic: bool) -> ActorMachine:
    """Return a state machine with a copy of an actor's instance and serialized outbox from before a command."""
    copy = (AtomicMachine if is_atomic else ActorMachine)(None, actor.is_interruptible)
    copy.replace_state(value, Outbox(outbox))
    return copy


def reproduces(actor: ActorMachine, call: Call, copy: ActorMachine) -> bool:
    """Return whether a command that ``actor`` has just executed leaves the same state when a copy replays it.

    Args:
        copy: a copy of the actor from before the command.
    """
    shared = {id(each) for each in _sets_in(actor.value)}  # for example in an enum's member, which is not copied
    for each in _sets_in(copy.value):
        if id(each) not in shared:
            _reorder(each)
    copy.execution = actor.execution
    with actor.execution.replaying():
        copy.call(*call)
    return state_digest(copy.digest) == state_digest(actor.digest)


def _sets_in(value: Any) -> Iterator[set[Any]]:
    found, seen = [value], {id(value)}
    for part in found:  # breadth-first: the loop appends to the list
        if type(part) is set and len(part) > 1:
            yield part
        for inner in filter(gc.is_tracked, gc.get_referents(part) if len(found) < MAX_SEARCHED_PARTS else ()):
            if id(inner) not in seen and not isinstance(inner, _SHARED_TYPES):
                seen.add(id(inner))
                found.append(inner)


def _reorder(elements: set[Any]) -> None:
    """Change the order of a set in place. Removing elements one by one does not shrink its table."""
    padding = [object() for _ in range(TABLE_GROWTH_FACTOR * len(elements))]
    elements.update(set(padding))
    for each in padding:
        elements.remove(each)
