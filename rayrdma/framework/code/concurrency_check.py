"""Warns of a class that relies on Ray's threads, because one of its ordinary methods waits for another call."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterable
from functools import lru_cache
from types import CodeType, FunctionType

from rayrdma.framework.core.serde.refusals import warn_safely

WAITING_METHODS = {
    **{name: {"wait", "wait_for"} for name in ("Barrier", "Condition", "Event")},
    **{name: {"acquire"} for name in ("BoundedSemaphore", "Semaphore")},
    **{name: {"get", "join"} for name in ("LifoQueue", "PriorityQueue", "Queue", "SimpleQueue")},
    "Future": {"result"},
}
"""The classes with which threads wait for each other, and their methods that block."""


def warn_if_methods_wait(cls: type, limits: Iterable[tuple[str, int]]) -> None:
    """Warn if Ray would run a method that waits beside other calls, given the size of each concurrency group."""
    if any(group or size > 1 for group, size in limits) and (name := _waiting_method(cls)):
        warn_safely(
            f"{cls.__name__}.{name} seems to wait for another call, which would block the actor for good, because "
            "ordinary methods run one at a time even with max_concurrency; make it async, and await an asyncio.Event"
        )


@lru_cache(maxsize=256)
def _waiting_method(cls: type) -> str:
    """Return the name of a method that seems to wait for another call, or an empty string."""
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    functions = {name: inspect.unwrap(each) for name, each in members.items() if isinstance(each, FunctionType)}
    # Ray runs all methods of an async actor on one thread too.
    if any(map(inspect.iscoroutinefunction, functions.values())):
        return ""
    codes = {name: each.__code__ for name, each in functions.items() if isinstance(each, FunctionType)}
    waits = {wait for code in codes.values() for name in code.co_names for wait in WAITING_METHODS.get(name, ())}
    codes.pop("__init__", None)
    for name, code in codes.items():
        if not waits.isdisjoint(code.co_names) or _polls_instance(code):
            return name
    return ""


def _polls_instance(code: CodeType) -> bool:
    """Return whether a method has a ``while`` loop that both sleeps and uses the instance."""
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for jump in steps:
        if "JUMP_BACKWARD" not in jump.opname:
            continue
        body = [step for step in steps if jump.argval <= step.offset <= jump.offset]
        names = [step.argval for step in body]
        if body[0].opname != "FOR_ITER" and "sleep" in names and "self" in names:
            return True
    return False
