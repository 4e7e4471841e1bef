"""Marks the code that an upgrade has replaced but that a coroutine still runs, and finds it again."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import _GeneratorContextManagerBase
from types import CodeType, MethodType
from typing import Any

from rayrdma.framework.core.coroutines.frames import layout
from rayrdma.framework.core.serde.tracebacks import OLDER_CODE_MARK

_WRAPPER_TYPE_NAMES = "coroutine_wrapper", "async_generator_asend", "async_generator_athrow"


def marked(code: CodeType, version: str) -> CodeType:
    """Return code that behaves the same, and whose `older_version` is ``version`` unless it already has one."""
    if older_version(code):
        return code
    # An unused constant survives every way of copying code, and makes it unequal to the code without it.
    constants = (marked(each, version) if type(each) is CodeType else each for each in code.co_consts)
    return code.replace(co_consts=(*constants, (OLDER_CODE_MARK, version)))


def unmarked(code: CodeType) -> CodeType:
    """Return code without its mark, for an upgrade back to its version."""
    if not older_version(code):
        return code
    constants = (unmarked(each) if type(each) is CodeType else each for each in code.co_consts[:-1])
    return code.replace(co_consts=tuple(constants))


def older_version(code: CodeType) -> str:
    """Return the last version of the class that had this code; empty if no upgrade has replaced it."""
    last = code.co_consts[-1] if code.co_consts else None
    return str(last[1]) if type(last) is tuple and last[:1] == (OLDER_CODE_MARK,) else ""


def frames_in(coroutine: Any) -> Iterator[Any]:
    """Yield a coroutine, those that it awaits, and the generators of their ``for`` and ``with`` statements."""
    found = [coroutine]
    seen: set[int] = set()
    for part in found:  # the loop appends to the list
        kind = type(part)
        if kind in layout.PREFIXES and id(part) not in seen:
            seen.add(id(part))
            found += gc.get_referents(part)
            yield part
        elif kind is MethodType or kind.__name__ in _WRAPPER_TYPE_NAMES:
            found += gc.get_referents(part)
        elif issubclass(kind, _GeneratorContextManagerBase):
            found.append(part.gen)
