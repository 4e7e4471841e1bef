"""Redirects functions without replacing them, so that every existing reference to one is redirected too.

Replacing ``time.time`` would miss ``from time import time``, a dataclass's ``default_factory`` and whatever a compiled
library has captured. This module instead changes the pointers inside the function object, which keeps its identity,
type, name and pickle. The layout of those objects is private to CPython, so each is verified before it is written.
"""

from __future__ import annotations

import ctypes
import gc
import sys
from collections.abc import Callable, Iterator
from functools import partial
from operator import getitem
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from rayrdma.framework.core.serde.builtin_classes import set_member
from rayrdma.framework.determinism.patches import Patch

Wrap = Callable[[Any], Callable[..., Any]]
"""Returns the replacement for a function, given a copy of the function that is never redirected."""

_CALLERS = {
    0x01: "PyObject_CallObject",  # METH_VARARGS
    0x03: "PyObject_Call",  # METH_VARARGS | METH_KEYWORDS
    0x04: "PyObject_CallObject",  # METH_NOARGS
    0x08: "PyObject_CallOneArg",  # METH_O
    0x82: "PyObject_Vectorcall",  # METH_FASTCALL | METH_KEYWORDS
}
"""For each calling convention, the function of the C API that has its signature and calls its first argument."""
_METH_CLASS = 0x10
_MAX_FROZEN_BY_PYTHON = 1000
"""Python 3.12 counts a few hundred immortal objects as frozen."""


class _MethodDef(ctypes.Structure):
    _fields_ = (
        ("name", ctypes.c_char_p),
        ("function", ctypes.c_void_p),
        ("flags", ctypes.c_int),
        ("doc", ctypes.c_void_p),
    )


_Fields = ctypes.c_size_t * 2
"""The first field of a built-in function (its definition) or a method (``__func__``), then ``__self__``."""


def _fields_of(function: object) -> Any:
    return _Fields.from_address(id(function) + object.__basicsize__)


def _overwrite(function: object, first: int, second: int, *keep: object) -> Patch:
    """Return a patch that sets both fields at once. All the objects involved are kept alive forever."""
    memory = memoryview(_fields_of(function)).cast("B")
    for each in (function, *keep):
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(each))
    write = partial(memory.__setitem__, slice(None))  # one step under the GIL
    return Patch(partial(write, bytes(_Fields(first, second))), partial(write, bytes(memory)))


def _stand_in(original: Any, call: Callable[..., Any]) -> Any:
    """Return an object that calls ``call``, but is otherwise indistinguishable from ``original``, also in a pickle."""
    if isinstance(original, ModuleType):  # a function is pickled by name only if its __self__ is a real module
        module = type("module", (ModuleType,), {"__call__": staticmethod(call)})(original.__name__)
        module.__getattr__ = partial(getattr, original)
        return module
    members = {
        "__call__": staticmethod(call),
        "__class__": property(lambda _: type(original)),
        "__doc__": original.__doc__,
        "__module__": getattr(original, "__module__", type(original).__module__),  # as for the generator of NumPy 1
        "__getattr__": lambda _, name: getattr(original, name),
        "__eq__": lambda self, other: other is self or other is original,
        "__hash__": lambda _: hash(original),
        "__reduce_ex__": lambda *_: (getitem, ((original,), 0)),
        "__repr__": lambda _: repr(original),
    }
    return type((original if isinstance(original, type) else type(original)).__name__, (), members)()


def _definition_of(function: Any) -> _MethodDef | None:
    """Return the C definition of a built-in function; None if its layout or its calling convention is unknown."""
    if type(function) is not BuiltinFunctionType or _fields_of(function)[1] != id(function.__self__):
        return None
    definition = _MethodDef.from_address(_fields_of(function)[0])
    return definition if definition.flags & ~_METH_CLASS in _CALLERS else None


def _copy(definition: _MethodDef, owner: object) -> Any:
    new = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_void_p, ctypes.py_object, ctypes.c_void_p)
    return new(("PyCFunction_NewEx", ctypes.pythonapi))(ctypes.addressof(definition), owner, None)


def _calling(function: Any, definition: _MethodDef, stand_in: object) -> Patch:
    caller = ctypes.cast(ctypes.pythonapi[_CALLERS[definition.flags & ~_METH_CLASS]], ctypes.c_void_p)
    changed = _MethodDef.from_buffer_copy(definition)
    changed.function = caller.value
    return _overwrite(function, ctypes.addressof(changed), id(stand_in), changed, stand_in)


def find_builtin(module: ModuleType, name: str) -> Any:
    """Return a module's built-in function, even if a library or a test has replaced the attribute with a wrapper."""

    def is_original(function: object) -> bool:
        return type(function) is BuiltinFunctionType and function.__self__ is module and function.__name__ == name

    found = getattr(module, name)
    if is_original(found):
        return found
    # The copies that `unpatched` makes have no __module__.
    return next((each for each in _referrers([module]) if is_original(each) and each.__module__), found)


def unpatched(function: Any) -> Any:
    """Return a copy of a built-in function, which a later `redirect` does not affect."""
    definition = _definition_of(function)
    return function if definition is None else _copy(definition, function.__self__)


def redirect(function: Any, wrap: Wrap) -> Iterator[Patch]:
    """Yield the patch that redirects a built-in function, unless its layout is unknown."""
    if (definition := _definition_of(function)) is not None:
        owner = function.__self__
        yield _calling(function, definition, _stand_in(owner, wrap(_copy(definition, owner))))


def redirect_method(method: Any, wrap: Wrap) -> Iterator[Patch]:
    """Yield the patch that redirects one bound method. Other methods of the same instance or class are unaffected."""
    if not isinstance(method, MethodType):
        yield from redirect(method, wrap)
    elif [*_fields_of(method)] == [id(method.__func__), id(method.__self__)]:
        replacement = wrap(MethodType(method.__func__, method.__self__))
        stand_in = _stand_in(method.__func__, lambda _, /, *args, **kwargs: replacement(*args, **kwargs))
        yield _overwrite(method, id(stand_in), id(method.__self__), stand_in)


def _referrers(targets: list[Any]) -> list[Any]:
    """Return the objects that refer to any of the targets, including those that ``gc.freeze`` has hidden."""
    if gc.get_freeze_count() <= _MAX_FROZEN_BY_PYTHON:
        return gc.get_referrers(*targets)
    gc.unfreeze()
    try:
        return gc.get_referrers(*targets)
    finally:
        gc.freeze()


def redirect_lookup(instance: object, name: str, wrap: Wrap) -> Iterator[Patch]:
    """Yield the patch that redirects future lookups of a method on one instance of a compiled class."""
    cls = type(instance)
    original, replacement = vars(cls)[name], wrap(getattr(instance, name))

    class Descriptor:
        def __get__(self, other: object, owner: type) -> Any:
            if other is None:
                return original
            return replacement if other is instance else original.__get__(other, owner)

    yield Patch(partial(set_member, cls, name, Descriptor()), partial(set_member, cls, name, original))


ClassMethodWrap = Callable[[type, Any], Callable[..., Any]]
"""Returns a class method's replacement, given the class or a subclass, and the original method bound to it."""


def redirect_class_methods(*methods: tuple[type, str, ClassMethodWrap]) -> Iterator[Patch]:
    """Yield the patches that redirect class methods of built-in classes, also where they are already bound."""
    redirections = [each for method in methods if (each := _class_method_redirection(*method)) is not None]
    module_count = 0  # at the last search

    def search_bound_methods() -> None:
        """Visit every object of the process, once for all the methods."""
        nonlocal module_count
        # Only a simulation applies this twice. It loads the user's code again, so only new libraries need a search.
        if module_count == len(sys.modules):
            return
        module_count = len(sys.modules)
        classes = [cls for cls, _, _ in methods]
        for each in classes:  # the loop appends the subclasses
            classes += type.__subclasses__(each)
        for referrer in _referrers([*{id(each): each for each in classes}.values()]):
            if type(referrer) is BuiltinFunctionType:
                for _, redirect_if_bound in redirections:
                    redirect_if_bound(referrer)

    yield from (patch for patch, _ in redirections)
    yield Patch(search_bound_methods, lambda: None)  # each method's own patch undoes what the search has redirected


def _class_method_redirection(
    cls: type, name: str, wrap: ClassMethodWrap
) -> tuple[Patch, Callable[[Any], None]] | None:
    """Return a class method's patch, and a function that extends it to a bound copy. None for an unknown layout."""
    original = vars(cls)[name]
    if (definition := _definition_of(original.__get__(None, cls))) is None:
        return None
    bound: dict[type, Any] = {}
    stand_ins: dict[type, Any] = {}
    real_methods: dict[object, Any] = {}  # the replacements call these, so they must never be redirected
    bound_patches: list[Patch] = []

    def redirected(method: Any) -> Any:
        owner = method.__self__
        if owner not in stand_ins:
            real_methods[owner] = original.__get__(None, owner)
            stand_ins[owner] = _stand_in(owner, wrap(owner, real_methods[owner]))
        bound_patches.append(_calling(method, definition, stand_ins[owner]))
        bound_patches[-1].apply()
        return method

    class Descriptor:
        def __get__(self, instance: object, owner: type) -> Any:
            return bound.get(owner) or bound.setdefault(owner, redirected(original.__get__(None, owner)))

    def redirect_if_bound(method: Any) -> None:
        if _fields_of(method)[0] == ctypes.addressof(definition) and method is not real_methods.get(method.__self__):
            redirected(method)

    def apply() -> None:
        set_member(cls, name, Descriptor())
        for patch in bound_patches:
            patch.apply()

    def undo() -> None:
        set_member(cls, name, original)
        for patch in bound_patches:
            patch.undo()

    return Patch(apply, undo), redirect_if_bound


def redirect_code(function: FunctionType, code_of: Any, wrap: Wrap) -> Iterator[Patch]:
    """Yield the patch that redirects a Python function without a closure.

    Args:
        code_of: a function with the same parameters, which passes them to the global ``_rayrdma_<its name>``.
    """
    if isinstance(function, FunctionType) and not function.__closure__:
        code = function.__code__
        copy = FunctionType(code, function.__globals__, None, function.__defaults__)
        function.__globals__[f"_rayrdma_{code_of.__name__}"] = wrap(copy)
        set_code = partial(setattr, function, "__code__")
        yield Patch(partial(set_code, code_of.__code__), partial(set_code, code))
