"""Finds the fields whose ``default_factory`` cannot complete an old record, because its value is not repeatable.

A stored record is completed each time it is loaded, so ``uuid4`` would give it another value in each read and replica.
"""

from __future__ import annotations

import sys
from contextvars import Context
from functools import lru_cache
from types import FrameType
from typing import Any

from rayrdma.framework.core.serde.declared import Default, fields_of, is_constant
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.references import IS_NEW_CALL, RECEIVER, RUNNING_METHOD
from rayrdma.framework.core.serde.script_classes import Misfit

_VARYING_FUNCTIONS = frozenset(
    {"now", "utcnow", "today", "time", "time_ns", "monotonic", "monotonic_ns", "localtime", "gmtime", "strftime"}
    | {"ctime", "asctime", "perf_counter", "random", "getrandbits", "urandom", "getpid", "gethostname"}
)
"""Functions whose results vary, although two calls in a row may agree. Names also match their patched versions."""


def check_repeatable(cls: type, name: str) -> None:
    """Raise Misfit if a caller or a new call would get a varying default. A logged call must load as it did."""
    is_caller = RECEIVER.get(...) is None and RUNNING_METHOD.get(None) is None
    if (is_caller or IS_NEW_CALL.get()) and has_varying_default(cls, name):
        raise Misfit(
            f"a {cls.__name__} of another release lacks {name}, whose default_factory is not repeatable; give it a "
            f"constant default, or set it in {cls.__name__}.__setstate__"
        )


@lru_cache(maxsize=1024)
def has_varying_default(cls: type, name: str) -> bool:
    """Return whether a field's factory reads a clock or a random source, or returns different values in two calls."""
    # A msgspec.Struct is not among the records of `fields_of`, and lists the defaults of its last fields.
    names, last = getattr(cls, "__struct_fields__", ()), getattr(cls, "__struct_defaults__", ())
    defaults = zip(reversed(names), reversed(last), strict=False)
    factories = {field: getattr(default, "factory", None) for field, default in defaults} | dict(fields_of(cls))
    factory = factories.get(name)
    # In an empty context, the calls do not use up the random numbers of a replicated method.
    return factory is not None and not is_constant(factory) and Context().run(_varies, factory)


def _varies(factory: Default) -> bool:
    called: set[str] = set()

    def note(frame: FrameType, event: str, function: Any) -> None:
        called.add(function.__name__ if event == "c_call" else frame.f_code.co_name)

    first = factory()  # it is not watched, because it may import a module, which can call anything
    profiler: Any = sys.getprofile()
    sys.setprofile(note)
    try:
        second = factory()
    finally:
        profiler.enable() if hasattr(profiler, "enable") else sys.setprofile(profiler)  # cProfile's is not callable
    if called & _VARYING_FUNCTIONS:
        return True
    try:
        return digest(first) != digest(second)
    except Exception:  # a value that cannot be pickled, such as a lock, has no content to compare
        return False
