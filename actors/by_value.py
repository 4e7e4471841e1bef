"""Serialization of a user's protocol and behaviour classes by value, so that Ray actors need not import them.

cloudpickle does this for plain classes. A msgspec Struct would arrive without its fields, because they are fixed when
the class is created, so this module rebuilds each Struct from its fields on the receiving side. Only the driver's own
classes are sent this way. Messages between peers are decoded by their declared type and never unpickled.

A class that returns, as the type of a noted or decided value, is replaced by the driver's original.
"""

from __future__ import annotations

import inspect
import io
import pickle
import sys
from collections.abc import Collection, Container, Mapping
from functools import lru_cache
from types import ModuleType
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

import cloudpickle
import msgspec

from rayrdma.framework.core.serde.file_names import keep_file_names
from rayrdma.framework.core.serde.struct_classes import describe_struct
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol

keep_file_names()

_CLASS_OF: WeakValueDictionary[int, type] = WeakValueDictionary()
_TOKEN_OF: WeakKeyDictionary[type, int] = WeakKeyDictionary()
"""The classes that this process has sent or received. A class's token is its ``id`` in the driver."""


def dump(sent: object, classes: Collection[type[Protocol] | type[Behaviour]]) -> bytes:
    """Pickle the value ``sent``, which refers to ``classes``.

    The library's classes are pickled by reference, and the user's by value.

    Raises:
        UsageError: a class uses something from its module that cannot be pickled.
    """
    own = {module for each in classes for module in _own_modules(each)}
    for module in own:
        cloudpickle.register_pickle_by_value(module)
    try:
        file = io.BytesIO()
        pickler = _ClassPickler(file, {each.__module__ for each in classes} | {module.__name__ for module in own})
        pickler.dump(sent)
        tokens = {id(each): each for each in (*classes, *pickler.classes)}
        pickler.dump(tokens)
        _remember(tokens)
        return file.getvalue()
    except (TypeError, ValueError, pickle.PicklingError, RecursionError) as error:
        names = " or ".join(repr(each.name) for each in classes)
        raise UsageError(
            f"the class of {names} cannot be sent to other processes: {error}; its code may use modules, "
            "classes, functions and plain values, but no locks, no open files and no message that contains itself"
        ) from error
    finally:
        for module in own:
            cloudpickle.unregister_pickle_by_value(module)


def _own_modules(sent: type[Protocol] | type[Behaviour]) -> list[ModuleType]:
    """Return the modules to pickle by value: that of a user's class, and the loaded modules in the same directory.

    Other processes may be unable to import them.
    """
    module = sys.modules.get(sent.__module__)
    if module is None or sent.__module__ == "__main__" or sent.__module__.partition(".")[0] == "rayrdma":
        return []
    folder = _folder(module)
    # The module has no file, or is installed, in which case other processes can import its neighbours.
    if not folder or folder.endswith("-packages"):
        return [module]
    return [module, *(other for other in list(sys.modules.values()) if other != module and _folder(other) == folder)]


def _folder(module: ModuleType) -> str:
    return str(getattr(module, "__file__", None) or "").rpartition("/")[0]


@lru_cache(maxsize=16)
def load(data: bytes) -> Any:
    """Unpickle the result of `dump` in another process.

    Recent results are cached, so equal bytes give the same classes.
    """
    unpickler = pickle.Unpickler(io.BytesIO(data))
    sent = unpickler.load()
    _remember(unpickler.load())
    return sent


def _remember(tokens: Mapping[int, type]) -> None:
    for token, each in tokens.items():
        _CLASS_OF.setdefault(token, each)  # the driver keeps its original if it loads a copy
        _TOKEN_OF[each] = token


def dump_result(result: object) -> bytes:
    """Pickle a value for a process that has the classes of the same `dump`."""
    file = io.BytesIO()
    _ResultPickler(file).dump(result)
    return file.getvalue()


def load_result(data: bytes) -> Any:
    """Unpickle the result of `dump_result`."""
    return pickle.loads(data)


def _class_of(token: int) -> type:
    return _CLASS_OF[token]


class _ResultPickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO) -> None:
        # The pickler looks the class of each object up in this table, which is ten times slower in a ChainMap.
        self.dispatch_table = dict(cloudpickle.Pickler.dispatch_table)
        super().__init__(file)

    def reducer_override(self, obj: Any) -> Any:
        if isinstance(obj, type) and obj in _TOKEN_OF:
            return _class_of, (_TOKEN_OF[obj],)
        return super().reducer_override(obj)


class _ClassPickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO, own: Container[str]) -> None:
        super().__init__(file)
        self._own = own
        self.classes: list[type] = []

    def reducer_override(self, obj: Any) -> Any:
        """Pickle a Struct of the user's modules as a recipe to rebuild it. Leave everything else to cloudpickle."""
        if isinstance(obj, type) and obj.__module__ in self._own and obj.__module__.partition(".")[0] != "rayrdma":
            self.classes.append(obj)
            if _CACHE in vars(obj):
                type.__delattr__(obj, _CACHE)
            if issubclass(obj, msgspec.Struct):
                return _make_struct, _describe_struct(obj)
        return super().reducer_override(obj)


_CACHE = "__msgspec_cache__"
"""The attribute in which msgspec caches data on an enum or a dataclass. It cannot be pickled, and msgspec recreates it
when needed.
"""


def _describe_struct(struct: type[msgspec.Struct]) -> tuple[Any, ...]:
    own = inspect.get_annotations(struct)
    fields = [
        (field.name, field.type, field.default, field.default_factory)
        for field in msgspec.structs.fields(struct)
        if field.name in own
    ]
    names = {field[0] for field in fields}
    _, options = describe_struct(struct)
    rebuilt = names | {"__slots__", "__module__", "__annotations__", "__annotations_cache__", "__annotate_func__"}
    members = {name: value for name, value in vars(struct).items() if name not in rebuilt}
    return struct.__name__, fields, struct.__bases__, members, struct.__module__, options


def _make_struct(
    name: str, described: Any, bases: Any, members: Any, module: str, options: dict[str, Any]
) -> type[msgspec.Struct]:
    fields = [
        (field, kind)
        if default is factory is msgspec.NODEFAULT
        else (field, kind, msgspec.field(default=default, default_factory=factory))  # type: ignore[call-overload]
        for field, kind, default, factory in described
    ]
    return msgspec.defstruct(name, fields, bases=bases, namespace=members, module=module, **options)
