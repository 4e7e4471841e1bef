"""Pickles a context variable by the name under which it is defined, because a copy would be another variable.

A script's class is itself pickled, together with its variables, and may be loaded many times. Each process therefore
keeps one object for each of those. Stored pickles refer to `script_variable` and `shipped_variable` by name.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import lru_cache, reduce
from types import ModuleType
from typing import Any

from rayrdma.framework.core.serde.definitions import is_by_value, shipped_parts
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.refusals import CannotKeep
from rayrdma.framework.core.serde.sentinels import names_by_id

MAX_PATH_NAMES = 3
"""How many names may lead from a module to a variable, as in ``Service.tracing.request``."""
# The processes of a simulation share a script's class, so they must share these too.
_SCRIPT_VARIABLES: dict[tuple[str, int], ContextVar[Any]] = {}
_SCRIPT_KEYS: dict[ContextVar[Any], tuple[str, int]] = {}
"""The path of each of a script's variables, and the digest of its definition, which an upgrade may change."""


def reduce_variable(variable: ContextVar[Any], cls: type = object) -> Any:
    """Reduce a variable of a module, of the script, or of the actor's class ``cls``."""
    if variable not in _SCRIPT_KEYS:
        module, path = _location(variable, cls)
        if module is not None and not _is_script(module):
            return reduce, (getattr, path.split("."), module)
        key = _SCRIPT_KEYS[variable] = path, digest((variable.name, _options(variable)))
        _SCRIPT_VARIABLES.setdefault(key, variable)
    return script_variable, (_SCRIPT_KEYS[variable], variable.name, _options(variable))


def reduce_held_variable(variable: ContextVar[Any], cls: type) -> Any:
    """Reduce a variable that a coroutine holds, so that an upgrade of a script replaces it by the new version's."""
    function, arguments = reduce_variable(variable, cls)
    return (shipped_variable, (cls, *arguments)) if function is script_variable else (function, arguments)


def script_variable(key: tuple[str, int], name: str, options: dict[str, Any]) -> ContextVar[Any]:
    """Return this process's object for a variable that is pickled with a class."""
    variable = _SCRIPT_VARIABLES.setdefault(key, ContextVar(name, **options))
    _SCRIPT_KEYS[variable] = key
    return variable


def shipped_variable(cls: type, key: tuple[str, int], name: str, options: dict[str, Any]) -> ContextVar[Any]:
    """Return the variable with the same path that is shipped with a class, or else the `script_variable`."""
    for part in shipped_parts(cls):
        if type(part) is ContextVar and part in _SCRIPT_KEYS and _SCRIPT_KEYS[part][0] == key[0]:
            return script_variable(_SCRIPT_KEYS[part], part.name, _options(part))
    return script_variable(key, name, options)


def _options(variable: ContextVar[Any]) -> dict[str, Any]:
    """Return the keyword arguments with which a variable was created."""
    with suppress(LookupError):
        return {"default": Context().run(variable.get)}
    return {}


def _is_script(module: ModuleType) -> bool:
    return module.__name__ in ("__main__", "__mp_main__") or is_by_value(module)


@lru_cache(maxsize=256)
def _location(variable: ContextVar[Any], cls: type) -> tuple[ModuleType | None, str]:
    """Return the module that defines a variable, if any, and the dotted path to it."""
    # A module moves to the end of sys.modules when its import ends, so it precedes those that import from it.
    modules = [each for each in [*sys.modules.values()] if type(each) is ModuleType]
    importable = [each for each in modules if not _is_script(each)]
    for module, path in _paths(variable, importable):
        return module, path
    for module, path in _paths(variable, [*filter(_is_script, modules)]):
        return module, f"{module.__name__}.{path}"
    if is_by_value(cls) and (name := names_by_id(cls).get(id(variable))):  # a function has defined the class
        return None, ".".join(name)
    raise CannotKeep(
        f"no module or class has the context variable {variable.name}", "define it at the top of a module or a class"
    )


def _paths(variable: ContextVar[Any], modules: list[ModuleType]) -> Iterator[tuple[ModuleType, str]]:
    """Yield the paths from some modules to a variable, through classes and instances, the shortest first."""
    owners: list[tuple[ModuleType, tuple[str, ...], Any]] = [(module, (), module) for module in modules]
    seen: set[int] = set()
    for module, path, owner in owners:  # the loop appends to the list
        for name, value in _attributes(owner):
            if value is variable:
                yield module, ".".join((*path, name))
            elif len(path) + 1 < MAX_PATH_NAMES and id(value) not in seen and _may_define_variables(value, module):
                seen.add(id(value))
                owners.append((module, (*path, name), value))


def _may_define_variables(value: Any, module: ModuleType) -> bool:
    """Return whether a value is one of a module's own classes, or an instance with attributes."""
    kind = type(value)
    if issubclass(kind, type):
        return bool(vars(value).get("__module__") == module.__name__)
    return bool(kind.__dictoffset__) and kind.__module__ != "builtins" and not issubclass(kind, ModuleType)


def _attributes(owner: Any) -> list[tuple[str, Any]]:
    with suppress(Exception):
        # This does not wake a lazy proxy, as vars() would.
        return [*(vars(owner) if issubclass(type(owner), type) else object.__getattribute__(owner, "__dict__")).items()]
    return []
