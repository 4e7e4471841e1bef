"""Loads the code of a stored frame, or finds it by its hash in a loaded module or function (rule F2)."""

from __future__ import annotations

import gc
import marshal
import platform
import sys
from functools import lru_cache
from importlib.util import MAGIC_NUMBER
from types import CodeType, FunctionType, ModuleType
from typing import Any

from rayrdma.framework.core.coroutines.frames.patch_releases import missing_names
from rayrdma.framework.core.serde.digest import digest
from rayrdma.model.errors import UsageError

Definition = tuple[CodeType, dict[str, Any]]
"""Some code, and the globals with which it runs."""


@lru_cache(maxsize=4096)
def code_hash(code: CodeType) -> int:
    """Return a hash of all that a frame depends on, including the version of Python, but not of line numbers."""
    constants = [code_hash(each) if type(each) is CodeType else each for each in code.co_consts]
    names = code.co_name, code.co_names, code.co_varnames, code.co_cellvars, code.co_freevars
    return digest((MAGIC_NUMBER, code.co_code, code.co_exceptiontable, code.co_stacksize, names, constants))


def definitions_in(owner: type | ModuleType) -> dict[CodeType, dict[str, Any]]:
    """Return the code that a class or a module defines, also inside its functions, each with its globals."""
    module = owner.__name__ if isinstance(owner, ModuleType) else owner.__module__
    definitions: dict[CodeType, dict[str, Any]] = {}
    seen: set[int] = set()
    found = [*vars(owner).values(), *getattr(owner, "__bases__", ())]
    for part in found:  # the loop appends to the list
        if id(part) in seen:
            continue
        seen.add(id(part))
        kind = type(part)
        if kind is FunctionType:
            definitions |= dict.fromkeys(with_nested(part.__code__), part.__globals__)
            found += gc.get_referents(*part.__closure__ or ())  # what a decorator has wrapped
        elif issubclass(kind, type) and vars(part).get("__module__") == module:
            found += [*vars(part).values(), *part.__bases__]
        elif kind in (property, staticmethod, classmethod):
            found += gc.get_referents(part)
    return definitions


def with_nested(code: CodeType) -> list[CodeType]:
    """Return some code, and that of the functions and comprehensions in it."""
    return [code, *(inner for each in code.co_consts if type(each) is CodeType for inner in with_nested(each))]


@lru_cache(maxsize=1024)
def code_in_module(module: ModuleType, name: str, expected_hash: int) -> CodeType | None:
    """Return the code of this qualified name and hash that a module defines, if any."""
    own = (code for code, namespace in definitions_in(module).items() if namespace is vars(module))
    return next((code for code in own if code.co_qualname == name and code_hash(code) == expected_hash), None)


def find_definition(home: ModuleType | FunctionType, name: str, expected_hash: int, needed: str = "") -> Definition:
    """Return the definition of a stored frame. Stored pickles refer to this function by name.

    Args:
        home: the module that defines the code, or a function with that code, which was pickled by value.
        needed: the library or the Python that has this code, with its version. Release 0.3.0 did not store that.
    Raises:
        UsageError: the loaded code differs.
    """
    if isinstance(home, ModuleType):
        if (code := code_in_module(home, name, expected_hash)) is not None:
            return code, vars(home)
    elif code_hash(home.__code__) == expected_hash:
        return home.__code__, home.__globals__
    needed = needed or f"the Python and the version of {_package_of(home)} that stored it"
    raise UsageError(f"a coroutine was stored while it waited in {name}, whose code differs here and needs {needed}")


def _package_of(home: ModuleType | FunctionType) -> str:
    return str(home.__name__ if isinstance(home, ModuleType) else home.__module__).partition(".")[0]


def load_definition(module: ModuleType, marshalled: bytes, magic: bytes, python: str) -> Definition:
    """Return stored code with the globals of a loaded module. Stored pickles refer to this function by name.

    Args:
        magic, python: the bytecode's version, and that of the Python that has stored it.
    Raises:
        UsageError: this Python has other bytecode, or its standard library lacks a name that the code uses.
    """
    if magic != MAGIC_NUMBER:
        raise UsageError(f"a coroutine was stored while it waited in {module.__name__}, and needs Python {python}")
    code: CodeType = marshal.loads(marshalled)
    # Prefer the module's own object, because code such as that of asyncio.sleep is recognized by its identity.
    if (own := code_in_module(module, code.co_qualname, code_hash(code))) is not None:
        return own, vars(module)
    # The user's modules change only in an upgrade, which has checks of its own.
    if python != platform.python_version() and _package_of(module) in sys.stdlib_module_names:
        for name in missing_names(with_nested(code), module, definitions_in(module)):
            raise UsageError(
                f"a coroutine was stored while it waited in {code.co_qualname}, which needs {name} of Python {python}"
            )
    return code, vars(module)
