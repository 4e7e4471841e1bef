"""The trial of a command on a restored copy of an actor, which reveals most methods that cannot be replayed (rule E5).

A replica that starts from a snapshot has objects at other addresses, and sets in another order. The trial's copy has
the same differences.
"""

from __future__ import annotations

import gc
from contextlib import suppress
from itertools import chain, compress, islice, repeat
from operator import indexOf
from types import FunctionType, MethodType, ModuleType
from typing import Any

from rayrdma.replication.consensus.interface import Call
from rayrdma.replication.serde.awaitables import LOOP_TYPES
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.atomic import AtomicMachine
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outcomes import StateDigester, state_digest

MAX_SEARCHED_PARTS = 200_000
"""How many objects of a state are searched for sets."""
TABLE_GROWTH_FACTOR = 8
"""By what factor the hash table of a copy's set is enlarged, which changes the order of its elements."""
TRIAL_DIFFERS = (
    "leaves a different state when it is repeated on a copy, or calls steps differently, so it depends on the order "
    "of a set, on its process (as perf_counter does), or on a global that should be in self"
)
FIELDS_SET = "__pydantic_fields_set__"
_SHARED_TYPES = type, ModuleType, FunctionType, MethodType, *LOOP_TYPES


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
    sets = sets_in(copy.value)
    originals = sets and sets_in(actor.value)
    shared = {*map(id, originals)}  # for example in an enum's member, which is not copied
    for each, original in zip(sets, chain(originals, repeat(set())), strict=False):
        if id(each) not in shared:
            reorder(each, original)
    copy.execution = actor.execution
    copy.identity = actor.identity
    with actor.execution.replaying():
        copy.call(*call)
        if actor.execution.input_difference(call[2].inputs):
            return False
    return state_digest(copy.digest) == expected() or not expected()


def sets_in(value: Any) -> list[set[Any]]:
    """Return the sets with several elements that are among the first `MAX_SEARCHED_PARTS` parts of a value."""
    return [each for each in _search_sets(value)[0].values() if len(each) > 1]


def largest_own_set(value: Any) -> int | None:
    """Return the size of a value's largest set, or None if it has none but those that pydantic gives each model."""
    sets, models = _search_sets(value)
    for model in models:
        sets.pop(id(getattr(model, FIELDS_SET, None)), None)
    return max(map(len, sets.values()), default=None)


def _search_sets(value: Any) -> tuple[dict[int, set[Any]], list[Any]]:
    """Return a value's sets by their ids, and its pydantic models."""
    models = []
    seen = {id(value): value}
    sets: dict[int, set[Any]] = {}
    level = [value]
    while level:
        # Callers wait for this search, so no step runs Python code for each part unless it has found a set.
        level = [*filter(gc.is_tracked, gc.get_referents(*level))]
        kinds = {*map(type, level)}
        if set in kinds:
            sets |= {id(each): each for each in level if type(each) is set}
        if model_kinds := {kind for kind in kinds if any(FIELDS_SET in vars(base) for base in kind.__mro__)}:
            models += [each for each in level if type(each) in model_kinds]
        opened = {kind for kind in kinds if not issubclass(kind, _SHARED_TYPES)}
        if opened != kinds:
            level = [*compress(level, map(opened.__contains__, map(type, level)))]
        known = len(seen)
        room = MAX_SEARCHED_PARTS - known
        if room <= 0 or (len(level) >= room and len({*map(id, islice(level, room))}) == room):
            break
        seen.update(zip(map(id, level), level, strict=True))
        level = [*islice(reversed(seen.values()), len(seen) - known)][::-1]  # the new ones
    return sets, models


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
