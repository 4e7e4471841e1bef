"""Lets the coroutines that one patch release of Python has stored continue under another (rule F2).

Such a coroutine mixes two versions of the standard library. Its frames have the stored code, and its objects have the
stored attributes, but modules and classes are those of this Python. Importing this module supplies the private names in
which releases are known to differ. Its functions find any other, so that the load fails instead of a later step.
"""

from __future__ import annotations

import asyncio
import builtins
import dis
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import pairwise
from types import CodeType, FunctionType, ModuleType
from typing import Any

WAITING_PACKAGES = "asyncio", "contextlib"
"""The packages whose objects are pickled with their private attributes, in the middle of an operation."""
_ATTRIBUTE_READS = "LOAD_ATTR", "LOAD_METHOD"


def _aexit(group: Any, error_class: Any, error: Any) -> Any:
    return group.__aexit__(error_class, error, None)


def _discard_awaited_by(children: Any, waiter: Any, outer: Any) -> None:
    for child in children:
        asyncio.future_discard_from_awaited_by(child, waiter)


def _supply(owner: Any, name: str, value: Any) -> None:
    if not hasattr(owner, name):
        setattr(owner, name, value)


# An instance that lacks an attribute finds it on its class. Each value gives the behaviour of the release without it.
if sys.version_info < (3, 12):
    _supply(asyncio.Timeout, "_cancelling", 0)
elif sys.version_info < (3, 14):
    _supply(asyncio.TaskGroup, "_aexit", _aexit)
else:
    _supply(asyncio.tasks._AsCompletedIterator, "_cur_task", None)  # type: ignore[attr-defined]
    _discard_awaited_by.__module__ = "asyncio.tasks"  # so that it is pickled as the function that it stands for
    _supply(asyncio.tasks, "_discard_awaited_by", _discard_awaited_by)


def missing_names(stored: Iterable[CodeType], module: ModuleType, loaded: Iterable[CodeType]) -> Iterator[str]:
    """Yield the globals and private attributes that a module's stored code reads, and that its loaded code lacks."""
    namespace = vars(builtins) | vars(module)
    known = {name for code in loaded for name in code.co_names}
    known.update(*(dir(each) for each in vars(module).values() if isinstance(each, type)))
    for code in stored:
        for previous, step in pairwise(dis.get_instructions(code)):
            name = step.argval
            if step.opname == "LOAD_GLOBAL" and name not in namespace:
                yield f"{module.__name__}.{name}"
            if step.opname not in _ATTRIBUTE_READS:
                continue
            owner = namespace.get(previous.argval) if previous.opname == "LOAD_GLOBAL" else None
            if isinstance(owner, ModuleType):
                if not hasattr(owner, name):
                    yield f"{owner.__name__}.{name}"
            # The owner's class is unknown, but a module that has a private attribute mentions it somewhere.
            elif name.startswith("_") and not name.endswith("__") and name not in known:
                yield f"the attribute {name}"


def missing_attributes(parts: Iterable[object]) -> Iterator[str]:
    """Yield the attributes that this Python would have given to some loaded objects, and that they lack."""
    for part in parts:
        cls: type = type(part)
        for name in _assigned_attributes(cls):
            if not hasattr(part, name):
                yield f"{cls.__name__}.{name}"


@cache
def _assigned_attributes(cls: type) -> list[str]:
    """Return the attributes of ``self`` that a class's methods from `WAITING_PACKAGES` assign and never delete."""
    bases = [base for base in cls.__mro__ if str(base.__module__).partition(".")[0] in WAITING_PACKAGES]
    if issubclass(cls, asyncio.Future | BaseException):  # these have reducers of their own
        return []
    names: dict[str, set[str]] = {"STORE_ATTR": set(), "DELETE_ATTR": set()}
    # An overridden method does not count: PriorityQueue._init, for example, replaces Queue._init.
    members = [each for base in bases for name, each in vars(base).items() if getattr(cls, name, None) is each]
    members += [vars(base).get("__init__") for base in bases]
    for method in (each for each in members if type(each) is FunctionType):
        for previous, step in pairwise(dis.get_instructions(method)):
            # From Python 3.13, one instruction may load two variables.
            owner = previous.argrepr.rpartition(", ")[2]
            if step.opname in names and owner == "self":
                names[step.opname].add(step.argval)
    return sorted(names["STORE_ATTR"] - names["DELETE_ATTR"])
