"""Keeps or refuses the settings of the process that a class makes in its constructor or when it is imported.

Both happen in the creator's process and on its thread, so the replicas would otherwise compute with other settings.
"""

from __future__ import annotations

import decimal
import linecache
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from types import FunctionType, ModuleType
from typing import Any

from rayrdma.framework.code.library_options import changed_options, read_options
from rayrdma.framework.code.packages import is_installed
from rayrdma.framework.construction.shared_variables import SharedVariables
from rayrdma.framework.core.serde.decimal_settings import DEFAULT_SETTINGS, keep_settings, settings_of
from rayrdma.framework.core.serde.process_settings import changed_settings, read_settings
from rayrdma.framework.core.serde.registered import keeping_serializers
from rayrdma.model.errors import UsageError

_SETS_DECIMAL_CONTEXT = re.compile(r"(?m)^[\w.]+(?: *= *[\w.]*)?(?<=[gs]etcontext)\(|^[\w.]*DefaultContext\.")
_MAKES_NUMPY_RAISE = re.compile(r"(?m)^[\w.]*seterr\(.*(raise|call)")
"""These two match a statement at the top level of a module."""


@contextmanager
def watching_settings(cls: type) -> Iterator[list[Any]]:
    """Run a constructor in the ``with`` block, and append the instance to the yielded list. Undo its settings.

    Raises:
        UsageError: the constructor has changed a setting that the actor cannot keep.
    """
    instances: list[Any] = []
    before = read_settings()
    options, variables = read_options(), SharedVariables(cls)
    context = decimal.getcontext()
    if settings_of(context) == DEFAULT_SETTINGS:  # it may be older than a change to decimal.DefaultContext
        context = decimal.Context()
    decimal_before = settings_of(context)
    try:
        with decimal.localcontext(context), keeping_serializers(instances):
            yield instances
            decimal_after = settings_of(decimal.getcontext())
    finally:
        changed = changed_settings(before) | changed_options(options) | variables.changed()
        for setting in changed.values():
            setting.restore()
    for name, setting in changed.items():
        raise UsageError(
            f"{cls.__name__}.__init__ changes {name}, but runs in this process and not in the actor's; {setting.remedy}"
        )
    # The class may have set what this thread already had, so a comparison alone is not enough.
    if _sets_decimal_context(cls) or decimal_after != decimal_before:
        keep_settings(instances[0], decimal_after)


@lru_cache(maxsize=256)
def _sets_decimal_context(cls: type) -> bool:
    """Return whether a class's code sets the decimal context. Raise UsageError for what it sets in vain."""
    constructors = (vars(base).get("__init__") for base in cls.__mro__)
    names = {name for each in constructors if isinstance(each, FunctionType) for name in each.__code__.co_names}
    sources = {module.__name__: _source_of(module) for module in _modules_of(cls)}
    for name, source in sources.items():
        if _MAKES_NUMPY_RAISE.search(source):
            raise UsageError(
                f"{name} sets NumPy's error mode when it is imported, which does not reach the methods of "
                f"{cls.__name__}; write `with numpy.errstate(...)` in the methods"
            )
    return not names.isdisjoint({"getcontext", "setcontext"}) or any(
        map(_SETS_DECIMAL_CONTEXT.search, sources.values())
    )


def _modules_of(cls: type) -> list[ModuleType]:
    """Return a class's module, and the user's modules that it imports, also indirectly."""
    modules = [*filter(None, [sys.modules.get(cls.__module__)])]
    seen = {cls.__module__}
    for module in modules:  # the loop appends to the list
        for value in [*vars(module).values()]:
            is_definition = issubclass(type(value), type | FunctionType)
            name = value.__name__ if type(value) is ModuleType else value.__module__ if is_definition else None
            if name in sys.modules and name not in seen:
                seen.add(name)
                modules += [] if is_installed(name) else [sys.modules[name]]
    return modules


def _source_of(module: ModuleType) -> str:
    return "".join(linecache.getlines(getattr(module, "__file__", None) or "", vars(module)))
