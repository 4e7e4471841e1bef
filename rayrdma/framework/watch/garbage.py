"""Notices that a command may have left a finalizer to the garbage collector (rule E7 in `executor`).

That is an object with ``__del__`` or a ``weakref.finalize``, or a suspended generator with a ``finally`` block, in a
reference cycle. A method forms such a cycle with all its variables if it keeps a caught exception in one. Each replica
would run the finalizer, so the leader collects it and logs the state instead. It also logs the state if such an object
outlives its call, as a result or a context variable does, because rayrdma then frees it outside the hook.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Iterable
from contextlib import suppress
from dis import get_instructions
from inspect import CO_GENERATOR
from itertools import pairwise
from types import CodeType, FrameType, GeneratorType
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakValueDictionary, finalize

from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.variables import has_ended, reachable_from
from rayrdma.framework.core.serde.finalizers import has_users_finalizer, is_users_finalizer
from rayrdma.framework.determinism.reference_counts import count_references

T = TypeVar("T")

LEAVES_FINALIZER = "leaves a finalizer to the garbage collector"


class Garbage:
    """Counts the objects with a finalizer that each call of one class of actors has created and not freed.

    Each such object refers to its class or code, so the count is cheap. It is only a sign, because other things do too.
    A call may have left garbage if its count exceeds what it still holds, which is nothing once it has ended.

    Attributes:
        kinds: the classes and the generators' code.
    """

    def __init__(self, cls: type) -> None:
        self._cls = cls
        self.kinds: list[type | CodeType] = []
        self._references = 0  # all references to `kinds`
        self._unrelated = 0  # how many of them are from no such object
        self._misses, self._max_misses = 0, 16  # the searches that have found nothing, and when to count again
        self._owner: Task | Garbage | None = None  # what is running; this object stands for all but tasks
        self._held_before: dict[Task | Garbage, set[int]] = {}  # the ids of the objects, by what has run in the command
        self._balances: WeakKeyDictionary[Task | Garbage, int] = WeakKeyDictionary()
        self._creators: WeakValueDictionary[int, Task] = WeakValueDictionary()  # by an object's id
        self._older: WeakValueDictionary[int, object] = WeakValueDictionary()  # by id
        self._older_finalizers: dict[int, object] = {}  # a ``finalize`` has no weak references, and keeps nothing alive

    def add(self, kinds: Iterable[type | CodeType], frame: FrameType) -> None:
        """Start to count. All references that exist already go to the running call, which may have created one.

        Args:
            frame: that of the function that starts. If it is ``__init__``, its object is new.
        """
        known = set(map(id, self.kinds))  # the code of a class that is loaded again is equal
        if new := [each for each in kinds if id(each) not in known]:
            self.begin()
            self.kinds += new
            self._unrelated = 0
            for each in _pending(new):
                if type(each) is finalize:  # the one that is being set up is not pending yet
                    self._older_finalizers[id(each)] = each
                elif each is not frame.f_locals.get("self"):
                    with suppress(TypeError):  # a class with slots may have no weak references
                        self._older[id(each)] = each

    def add_generator(self, frame: FrameType) -> None:
        """Count the generators of a function that starts, if they may have to clean up."""
        code, caller = frame.f_code, frame.f_back or frame
        has_handler = code.co_flags & CO_GENERATOR and _handles_close(code)
        if has_handler and caller.f_globals.get("__name__") != "contextlib":  # ``with`` always finishes its generator
            self.add([code], frame)

    def begin(self) -> None:
        """Record that a method, a callback or a step of a task is about to run."""
        self._settle()
        loop = asyncio._get_running_loop()
        task = None if loop is None else asyncio.current_task(loop)
        owner = self._owner = task if isinstance(task, Task) else self
        if not isinstance(owner, Task) or (self._references <= self._unrelated and self._balances.get(owner, 0) <= 0):
            self._held_before.setdefault(owner, set())
            return
        # A task also answers for what it has got from an argument, a queue or a snapshot. Others may free the rest.
        held, is_complete = self._held_by(owner)
        self._misses += not held
        if self._misses == self._max_misses:  # a cache may have added references, which would cost searches for ever
            self._max_misses *= 2
            self._unrelated = self._references - len(self._pending_ids())
        is_exact = is_complete and owner not in self._held_before
        self._balances[owner] = len(held) if is_exact else max(len(held), self._balances.get(owner, 0))
        self._held_before.setdefault(owner, set()).update(held)

    def has_outlived_call(self) -> bool:
        """Return whether the function of `begin`, which has just returned, has ended a call before all its objects."""
        return (not isinstance(self._owner, Task) or has_ended(self._owner)) and bool(self.loose_objects())

    def loose_objects(self) -> list[object]:
        """Return the objects that no waiting task holds, if the function that has just returned has let go of one."""
        self._settle()
        if (owner := self._owner) is None or not self._is_suspect(owner, self._held_before[owner]):
            return []
        pending, held = self._pending_objects(), [*self._held_by_tasks().values()]
        tasks = getattr(asyncio._get_running_loop(), "tasks", {}).values()
        held += (self._held_by(each)[0] for each in tasks if each.began is None)  # these have no count yet
        return [pending[each] for each in set(pending).difference(*held)]

    def excuse(self, function: Callable[[], T]) -> T:
        """Call a blocking step. Only the leader runs it, so its garbage is finalized once."""
        self._settle()
        try:
            return function()
        finally:
            self._references = sum(map(count_references, self.kinds))

    def _settle(self) -> None:
        before, self._references = self._references, sum(map(count_references, self.kinds))
        self._unrelated = min(self._unrelated, self._references)
        if (owner := self._owner) is not None and self._references != before:
            self._balances[owner] = self._balances.get(owner, 0) + self._references - before

    def end(self) -> list[Task | Garbage]:
        """End a command. Return what has run in it, and has let go of an object that may still exist."""
        self._settle()
        owners, self._held_before, self._owner = self._held_before, {}, None
        suspects = [owner for owner, before in owners.items() if self._is_suspect(owner, before)]
        self._balances.pop(self, None)
        return suspects

    def _is_suspect(self, owner: Task | Garbage, before: set[int]) -> bool:
        """Return whether a call's count exceeds what it holds. ``before`` has what it has held in this command."""
        balance = self._balances.get(owner, 0)
        return balance > 0 and (not isinstance(owner, Task) or self._count_reachable(owner, before) < balance)

    def _count_reachable(self, task: Task, before: set[int]) -> int:
        """Return how many objects a task holds, or has held and has left to their creator, as a child does."""
        held, _ = self._held_by(task)
        self._creators.update(dict.fromkeys(held - before, task))
        creators = {self._creators.get(each, task) for each in before - held} - {task}
        return len(held.union(*(before & self._held_by(each)[0] for each in creators)))

    def collect(self, suspects: list[Task | Garbage]) -> bool:
        """Run the finalizers in reference cycles, unless tasks hold all objects. Return whether any has run."""
        pending = self._pending_ids()
        held = self._held_by_tasks() if pending else {}
        if loose := pending.difference(*held.values()):
            gc.collect()  # unwatched, because it also finalizes what steps, reads and other actors have left
        remaining = loose & self._pending_ids() if loose else loose
        self._unrelated = sum(map(count_references, self.kinds)) - len(pending) + len(loose - remaining)
        # Otherwise a reference that is no such object would cost a search after each step.
        for each in filter(self._balances.__contains__, suspects):
            self._balances[each] = min(self._balances[each], len(held.get(each, ())) + len(remaining))
        return remaining != loose

    def _held_by_tasks(self) -> dict[object, set[int]]:
        tasks = [each for each, count in self._balances.items() if count > 0 and isinstance(each, Task)]
        return {each: self._held_by(each)[0] for each in tasks}

    def _held_by(self, task: Task) -> tuple[set[int], bool]:
        """Return the ids of the counted objects that a task can reach, and whether the search has covered all."""
        objects, is_complete = reachable_from(task, self._cls)
        ids = set(map(id, self.kinds))
        held = {id(each) for each in objects if id(_kind_of(each)) in ids}
        if id(finalize) in ids:
            held.update(map(id, filter(has_users_finalizer, objects)))
        return held, is_complete

    def _pending_ids(self) -> set[int]:
        return set(self._pending_objects())

    def _pending_objects(self) -> dict[int, object]:
        """Return the objects that have yet to be finalized by their ids, apart from those older than their count."""
        pending = [each for each in _pending(self.kinds) if id(each) not in self._older_finalizers]
        objects = [_finalized_by(each) for each in pending if id(each) not in self._older]
        return {id(each): each for each in objects}


def _kind_of(value: Any) -> object:
    """Return the class or the code to which a value adds a reference."""
    return value.gi_code if type(value) is GeneratorType else type(value)


def _finalized_by(value: Any) -> object:
    """Return the object whose end a ``weakref.finalize`` awaits; any other value itself."""
    return (value.peek() or [value])[0] if type(value) is finalize else value


def _pending(kinds: list[type | CodeType]) -> list[object]:
    """Return the objects of some classes or generator functions that have yet to be finalized, from the whole heap."""
    ids = set(map(id, kinds))

    def is_pending(each: Any) -> bool:
        if type(each) is GeneratorType:
            return bool(each.gi_suspended) and id(each.gi_code) in ids
        return id(type(each)) in ids and (type(each) is not finalize or is_users_finalizer(each))

    return [*filter(is_pending, gc.get_referrers(*kinds))]


def _handles_close(code: CodeType) -> bool:
    """Return whether a function has ``finally``, ``with``, or an ``except`` clause that may catch `GeneratorExit`."""
    if {"GeneratorExit", "BaseException"} & {*code.co_names}:
        return True
    naming = "LOAD_GLOBAL", "LOAD_ATTR", "BUILD_TUPLE", "EXTENDED_ARG"  # these only name the classes of a clause
    steps = [each for each in get_instructions(code) if each.opname not in naming]
    for step, following in pairwise(steps):
        if step.opname == "PUSH_EXC_INFO" and following.opname != "CHECK_EXC_MATCH":
            return True
        if step.opname == "CHECK_EXC_MATCH":  # a mismatch jumps to the next clause, which may be a bare one
            target = next(each for each in steps if each.offset >= following.argval)
            if target.opname not in ("CHECK_EXC_MATCH", "RERAISE"):
                return True
    return False
