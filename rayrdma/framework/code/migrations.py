"""Decides whether an upgrade calls ``migrate``, so that the same migration never runs twice on one state.

Each version of an actor's class lists the migrations that its state has behind it. A state that ``__init__`` has
created is in the form that its class's ``migrate`` would produce, so that one counts too.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator, Sequence
from inspect import getattr_static, getclosurevars, unwrap
from itertools import pairwise
from types import FunctionType, ModuleType
from typing import Any, TypeAlias

from rayrdma.framework.code.packages import is_installed
from rayrdma.framework.core.coroutines.frames.code_index import with_nested
from rayrdma.framework.core.serde.definitions import decompose_definition, used_globals
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES, digest
from rayrdma.model.errors import UsageError

Migration: TypeAlias = tuple[bytes, bytes]
"""A digest of a ``migrate`` method, and one of the functions and constants that it uses, or empty bytes for none."""


class Superseded(UsageError):
    """Another upgrade was committed after this one was prepared, so `Handle.upgrade` prepares it again."""


def migrate_of(cls: type) -> FunctionType | None:
    """Return the function of a class's ``migrate``, or None if it has no such class method."""
    migrate = getattr_static(cls, "migrate", None)
    function = unwrap(migrate.__func__) if isinstance(migrate, classmethod) else None
    return function if isinstance(function, FunctionType) else None


def migrations_of(cls: type, source_digest: bytes) -> tuple[Migration, ...]:
    """Return the migration that a class defines, if any. The digest of its source is empty if it has none."""
    if (function := migrate_of(cls)) is None:
        return ()
    helpers = [*_helpers(cls, function)]
    return ((source_digest or _digest_of([function.__code__]), _digest_of(helpers) if helpers else b""),)


def is_due(cls: type, migration: Migration, past: Sequence[Migration], has_new_source: bool) -> bool:
    """Return whether an upgrade to a class runs its migration on a state that has had the ``past`` ones.

    Args:
        has_new_source: whether the upgrade changes the class's source, and not only the values that it captures.
    Raises:
        UsageError: both running it and skipping it may be wrong.
    """
    own, helpers = migration
    if own not in dict(past):
        return True
    if own != past[-1][0]:
        # This is either a rollback to a release that still had its migration, or the inverse of the later one.
        if _needs_other_attributes(cls):
            return True
        reason = "another migration has followed it"
    elif has_new_source and helpers != past[-1][1]:
        reason = "a function or a constant that it uses has changed"
    else:
        return False
    raise UsageError(
        f"nothing was upgraded, because the state has already had {cls.__name__}.migrate, but {reason}; remove "
        "migrate if it has done its work, or edit its own code to run it again"
    )


def _digest_of(parts: list[Any]) -> bytes:
    return digest(parts, decompose_definition).to_bytes(8, "big")


def _names_in(function: FunctionType) -> list[str]:
    return sorted({name for code in with_nested(function.__code__) for name in code.co_names})


def _helpers(cls: type, migrate: FunctionType) -> Iterator[Any]:
    """Yield the code of the user's functions that a migration names, also indirectly, and the constants that they use.

    Of a class, only the named members count, because a record may well change while an old migration still names it.
    """
    parts: list[Any] = [migrate]
    seen = {id(migrate)}
    owners: list[Any] = [cls]
    for part in parts:  # the loop appends to the list
        inner: list[Any] = []
        if type(part) in MARSHAL_TYPES:
            yield part
        elif type(part) in (list, tuple, dict):
            inner = [*part.items()] if type(part) is dict else [*part]
        elif isinstance(part, FunctionType) and (part is migrate or _is_users(part.__module__, cls)):
            if part is not migrate:
                yield part.__code__
            inner = [*used_globals(part).values(), *getclosurevars(part).nonlocals.values()]
            inner += _named_members(part, inner, owners)
            if (part is migrate or part.__code__.co_varnames[:1] == ("cls",)) and _passes_values_to_class(part):
                inner.append(getattr_static(cls, "__init__"))
        for each in inner:
            if type(each) in MARSHAL_TYPES or id(each) not in seen:
                seen.add(id(each))
                parts.append(each)


def _named_members(function: FunctionType, used: list[Any], owners: list[Any]) -> list[Any]:
    """Return the members that a function names on the user's modules and classes.

    Args:
        used: the function's globals and closure variables.
        owners: the modules and classes that were found so far, starting with the actor's class. This extends it.
    """
    cls, names = owners[0], _names_in(function)

    def add_owners(values: list[Any]) -> None:
        for value in values:
            owner = value if isinstance(value, type | ModuleType) else type(value)
            module = owner.__name__ if isinstance(owner, ModuleType) else owner.__module__
            if module != "builtins" and owner not in owners and _is_users(module, cls):
                owners.append(owner)

    add_owners(used)
    members: list[Any] = []
    for owner in owners:  # the loop appends to the list
        # A record's special methods are generated, and change with each new field.
        found = [getattr_static(owner, name, ()) for name in names if owner is cls or not name.startswith("__")]
        add_owners(found)
        members += (each.__func__ if isinstance(each, classmethod | staticmethod) else each for each in found)
    return members


def _passes_values_to_class(method: FunctionType) -> bool:
    """Return whether a class method may call its class with arguments, which ``__init__`` could convert."""
    own = method.__code__.co_varnames[:1]
    steps = (each for each in dis.get_instructions(method) if each.opname != "PUSH_NULL")
    for load, following in pairwise(steps):
        loaded = load.argval if isinstance(load.argval, tuple) else (load.argval,)
        is_class = load.opname.startswith(("LOAD_FAST", "LOAD_DEREF")) and loaded[:1] == own
        # These follow it in cls.name, cls() and cls.__new__(cls).
        if is_class and (len(loaded) > 1 or following.opname not in ("LOAD_ATTR", "LOAD_METHOD", "PRECALL", "CALL")):
            return True
    return False


def _is_users(module: str, cls: type) -> bool:
    return module in ("__main__", cls.__module__) or not is_installed(str(module))


def _needs_other_attributes(cls: type) -> bool:
    """Return whether a class's migration reads an attribute that the class lacks, and so fails on its own result."""
    migrate = migrate_of(cls)
    assert migrate is not None
    members = (getattr(each, "__func__", each) for base in cls.__mro__ for each in vars(base).values())
    own = {name for each in members if isinstance(each, FunctionType) for name in _names_in(unwrap(each))}
    old = migrate.__code__.co_varnames[1:2]
    for load, key in pairwise(dis.get_instructions(migrate)):
        # From Python 3.13, one instruction may name two variables.
        loaded = load.argval[-1:] if isinstance(load.argval, tuple) else (load.argval,)
        is_lookup = loaded == old and "LOAD_" in load.opname and key.opname == "LOAD_CONST"
        if is_lookup and isinstance(key.argval, str) and key.argval not in own:
            return True
    return False
