"""The trial of a command on a restored copy of an actor, which reveals most methods that cannot be replayed (rule E5).

A replica that starts from a snapshot has objects at other addresses, and sets in another order. The trial's copy has
the same differences.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, suppress
from itertools import chain, repeat
from operator import indexOf
from typing import Any

from rayrdma.framework.core.consensus.interface import Call
from rayrdma.framework.core.serde.sets import MAX_SEARCHED_PARTS, sets_in
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outcomes import StateDigester, state_digest

TABLE_GROWTH_FACTOR = 8
"""By what factor the hash table of a copy's set is enlarged, which changes the order of its elements."""
TRIAL_DIFFERS = (
    "leaves a different state when it is repeated on a copy, or calls steps differently, so it depends on the order "
    "of a set, on an object's address, or on a cache that should be in self"
)


def copy_for_trial(actor: ActorMachine, value: Any, outbox: bytes, is_atomic: bool) -> ActorMachine:
    """Return a state machine with a copy of an actor's instance and serialized outbox from before a command."""
    copy = (AtomicMachine if is_atomic else ActorMachine)(None, actor.is_interruptible)
    copy.replace_state(value, Outbox(outbox))
    return copy


def guarding_trial(actor: ActorMachine, copy: ActorMachine) -> AbstractContextManager[None]:
    """Return the context in which to use a copy of an actor.

    A command that has filled a cache may take another branch when it is repeated, or count a hit that never was.
    """
    may_use_cache = actor.execution.caches or not actor.execution.is_first  # only a leader watches
    return copy.execution.guarding(Execution.new_trial_guard if may_use_cache else None)


def reproduces(actor: ActorMachine, call: Call, copy: ActorMachine, expected: StateDigester) -> bool:
    """Return whether a command that ``actor`` has just executed leaves the same state when a copy replays it.

    Args:
        copy: a copy of the actor from before the command.
        expected: returns the actor's digest, or 0 if it has none.
    """
    sets = sets_in(copy.value)
    originals = sets and sets_in(actor.value)
    shared = {*map(id, originals)}  # for example in an enum's member, which is not copied
    for each, original in zip(sets, chain(originals, repeat(set())), strict=False):
        if id(each) not in shared:
            reorder(each, original)
    own, execution = copy.execution, actor.execution
    copy.execution = execution
    copy.identity = actor.identity
    copy.actor_id = actor.actor_id  # the copy must be refused whatever a pooled actor is refused
    with execution.replaying():
        outer_guard, execution.guard = execution.guard, own.guard
        try:
            copy.call(*call)
        finally:
            execution.guard = outer_guard
        if own.was_stopped or execution.input_difference(call[2].inputs):
            return False
    return state_digest(copy.digest) == expected() or not expected()


def reorder(elements: set[Any], kept: set[Any]) -> None:
    """Change the order of a set in place. Removing elements one by one does not shrink its table.

    Args:
        kept: what the command has left in the actor's set. The next `pop` returns one of those if possible, so that it
            cannot agree with the actor's by chance.
    """
    # The padding of a huge set would take gigabytes, so its table only has to grow at all.
    count = min(TABLE_GROWTH_FACTOR * len(elements), MAX_SEARCHED_PARTS + 3 * len(elements))
    padding = {object() for _ in range(count)}
    elements.update(padding)
    first, *others = (each for each in elements if each not in padding)
    next_popped = others[0]
    with suppress(Exception):  # none is kept, or the elements cannot be compared
        next_popped = next(each for each in (*others, first) if each in kept)
    # `pop` resumes where it has stopped. An element returns to its place only while the table has no other holes.
    for _ in range(indexOf(map(id, elements), id(next_popped))):
        elements.add(elements.pop())
    for each in padding:
        elements.remove(each)
