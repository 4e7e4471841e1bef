"""Notices that a call has ended, and may have left a finalizer to the garbage collector (rule E7 in `executor`).

That is an object with ``__del__`` or a ``weakref.finalize``, or a suspended generator with a ``finally`` block, in a
reference cycle. A method forms such a cycle with all its variables if it keeps a caught exception in one. Each replica
would run the finalizer, so the leader collects it and logs the state instead.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Iterable
from contextlib import suppress
from dis import get_instructions
from inspect import CO_GENERATOR
from itertools import pairwise
from sys import getrefcount
from types import CodeType, FrameType, GeneratorType
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakValueDictionary, finalize

from rayrdma.replication.coroutines.event_loop.tasks import Task
from rayrdma.replication.serde.finalizers import is_users_finalizer

T = TypeVar("T")


class Garbage:
    """Counts the objects with a finalizer that each call of one class of actors has created and not freed.

    Each such object refers to its class or code, so the count is cheap. It is only a sign, because other things do too.

    Attributes:
        kinds: the classes and the generators' code.
    """

    def __init__(self) -> None:
        self.kinds: list[type | CodeType] = []
        self._references = 0
        self._owners: list[Task | Garbage] = []  # what has run in the command; this object stands for all but tasks
        self._balances: WeakKeyDictionary[Task | Garbage, int] = WeakKeyDictionary()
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
        self._owners.append(task if isinstance(task, Task) else self)

    def excuse(self, function: Callable[[], T]) -> T:
        """Call a blocking step. Only the leader runs it, so its garbage is finalized once."""
        self._settle()
        try:
            return function()
        finally:
            self._references = sum(map(getrefcount, self.kinds))

    def _settle(self) -> None:
        before, self._references = self._references, sum(map(getrefcount, self.kinds))
        if self._owners and self._references != before:
            owner = self._owners[-1]
            self._balances[owner] = self._balances.get(owner, 0) + self._references - before

    def end(self) -> bool:
        """End a command. Return whether a call has ended in it, and has left more references than it found."""
        self._settle()
        owners, self._owners = self._owners, []
        balances = [self._balances.pop(each, 0) for each in owners if isinstance(each, Garbage) or each.done()]
        return max(balances, default=0) > 0

    def count_pending(self) -> int:
        """Return how many objects have yet to be finalized, apart from those that existed before they were counted."""
        return len(set(map(id, _pending(self.kinds))).difference(self._older, self._older_finalizers))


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
