"""A 64-bit hash of any Python value, which is equal in all processes that hold an equal value.

Two values count as equal if a program cannot distinguish them by their content. The order of a dict matters, because
iteration reveals it; this also catches a set's per-process order when it leaks into the state. These do not matter: the
order within a set, memory addresses, whether two equal parts are the same object, and the values that
`functools.cached_property` stores. An instance is hashed by what pickle sees of it, so a copy has the same digest.

Digests are stored, and a later release compares them when it restores an actor. They therefore ignore what a release
may change freely: the names of rayrdma's own classes and functions, the messages of its own exceptions, and the notes
that it adds to any exception.

Values may contain cycles, so the algorithm is colour refinement. Each *part* (a container or instance inside the value)
starts with a colour that hashes its own scalar content. Every round then mixes in the colours of the parts that it
contains, until the number of distinct colours stops growing, or for `MAX_ROUNDS`. ``digest_kernel.c`` runs those loops,
and this module decides what each part contains.
"""

from __future__ import annotations

import gc
import sys
from array import ArrayType
from collections.abc import Callable
from contextvars import ContextVar
from copyreg import dispatch_table
from functools import cache, cached_property
from itertools import chain
from marshal import dumps
from types import FunctionType, ModuleType
from typing import Any, TypeAlias

from rayrdma.framework.core.serde.arrow import content_of, is_arrow_array
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.decimal_settings import DECIMAL_ATTRIBUTE
from rayrdma.framework.core.serde.digest_kernel import digest_parts
from rayrdma.framework.core.serde.global_generators import METHOD_TYPES, reduce_generator_function
from rayrdma.framework.core.serde.pandas_objects import is_pandas
from rayrdma.framework.core.serde.python_versions import as_in_oldest_python, differs_between_pythons
from rayrdma.framework.core.serde.registered import has_serializer
from rayrdma.framework.core.serde.state_parts import kept_content, reduce_if_needed, reducer_for
from rayrdma.framework.core.serde.tracebacks import KEPT_TRACEBACK
from rayrdma.framework.core.serde.views import VIEW_TYPES, reduce_view
from rayrdma.framework.earlier.added_fields import ADDED_FIELDS, EARLIER_FORMS, form_to_hash, without_added_fields
from rayrdma.framework.earlier.early_pickles import imitates_release

MARSHAL_TYPES = frozenset({int, float, complex, str, bytes, bool, type(None)})
"""The scalar types, which marshal serializes to the same bytes in every process."""
HASHED_BY_NAME_TYPES = (type, FunctionType)
MAX_ROUNDS = 100
"""The limit on rounds of refinement, without which a chain of equal parts would take quadratic time.

Two such chains that are longer than this have the same digest.
"""
NS_PER_PART, NS_PER_ITEM, NS_PER_BYTE = 5_000, 50, 3
"""What a `WorkMeter` assumes for each container or instance, for each value in one, and for each hashed byte."""
MARSHAL_VERSION = 2
"""The last marshal version whose output does not depend on whether two equal values are the same object."""
HEAP_TYPE_FLAG = 1 << 9
PICKLE_HOOKS = frozenset(
    {"__new__", "__slots__", "__reduce__", "__reduce_ex__", "__getstate__", "__getnewargs__", "__getnewargs_ex__"}
    | {"__class__", "__getattribute__"}
)
"""The attributes with which a class changes what pickle sees of its instances."""
_SPECIAL_ATTRIBUTES = PICKLE_HOOKS | {DECIMAL_ATTRIBUTE}
_REDUCTION_HOOKS = PICKLE_HOOKS - {"__slots__", "__getstate__"}
"""The hooks whose effect the result of ``__getstate__`` does not show."""
_KEPT_MODULES = "ray.data.dataset", "torch.storage"
"""The modules with classes that have no reducer, but that `kept_content` opens."""

Opener: TypeAlias = Callable[[Any], tuple[str, Any]]


class WorkMeter:
    """Adds up the assumed duration of digests. It depends only on their values, and not on the node or its load."""

    total_ns = 0


def digest(
    value: Any,
    opener: Opener | None = None,
    meter: WorkMeter | None = None,
    *,
    opens_plain_parts: bool = True,
    replace_bytes: Callable[[bytes], int] | None = None,
) -> int:
    """Return a 64-bit hash that is equal for equal values, regardless of PYTHONHASHSEED.

    Args:
        opener: a replacement for `decompose_part`, which returns a part's type tag and contents.
        opens_plain_parts: whether ``opener`` must also see built-in containers and the instances of plain classes
            (see `_names_if_plain`). The kernel opens those several times as fast.
        replace_bytes: returns what is hashed in place of a byte string.
    Raises:
        TypeError: a part of the value cannot be pickled.
    """
    names = None if opener and opens_plain_parts else _names_if_plain
    result, part_count, item_count, byte_count = without_collections(
        digest_parts, [value], opener or decompose_part, names, _SPECIAL_ATTRIBUTES, replace_bytes, _pause, MAX_ROUNDS
    )
    if meter is not None:
        meter.total_ns += part_count * NS_PER_PART + item_count * NS_PER_ITEM + byte_count * NS_PER_BYTE
    return result


def digest_of_picklable_parts(value: Any) -> int:
    """Return a digest in which each part that cannot be pickled counts only with the name of its class."""

    def open_part(part: Any) -> tuple[str, Any]:
        try:
            return decompose_part(part)
        except Exception:
            return "unpicklable", [type(part).__name__]

    return digest(value, open_part, opens_plain_parts=False)


def _pause() -> None:
    """Do nothing. On entering any Python function, the interpreter switches threads and raises pending exceptions."""


def is_buffer(part: Any) -> bool:
    """Return whether a part is an array or a tensor that contains no Python objects."""
    kind = type(part)
    if issubclass(kind, getattr(sys.modules.get("numpy"), "ndarray", ())):
        return not part.dtype.hasobject
    return issubclass(kind, (bytearray, ArrayType, getattr(sys.modules.get("torch"), "Tensor", ())))


@cache
def cached_property_names(kind: type) -> frozenset[str]:
    """Return the names of a class's ``cached_property`` attributes, which exist only on copies that have read them."""
    members = (member for each in kind.__mro__ for member in vars(each).values())
    return frozenset(str(member.attrname) for member in members if isinstance(member, cached_property))


def decompose_part(part: Any, kept_cached: frozenset[str] = frozenset()) -> tuple[str, Any]:
    """Return a type tag for a non-scalar value, and the list of values that it contains.

    Args:
        kept_cached: the ``cached_property`` values that count, if they are pickled.
    """
    kind: type = type(part)
    if kind is dict:
        return "dict", [*part, *part.values()]
    if kind is list or kind is tuple:
        return kind.__name__, part
    if kind is set or kind is frozenset:
        plain = sorted(dumps(each, MARSHAL_VERSION) for each in part if type(each) in MARSHAL_TYPES)
        return "set", [*plain, *(each for each in part if type(each) not in MARSHAL_TYPES)]
    if has_serializer(kind) and (serialized := reduce_if_needed(part)) is not NotImplemented:
        return "serialized", [_stable_name(kind), serialized[1][0]]
    if names := _names_if_plain(kind):  # a shortcut to the result at the end
        attributes = part.__getstate__()
        if type(attributes) is dict and _SPECIAL_ATTRIBUTES.isdisjoint(attributes):
            return "object", [*names, *attributes, *attributes.values()]
    if isinstance(part, HASHED_BY_NAME_TYPES):
        return "name", [_stable_name(part)]
    if isinstance(part, ModuleType):
        return "name", [part.__name__]
    if kind in METHOD_TYPES and (named := reduce_generator_function(part)) is not NotImplemented:
        return "name", named[1]
    if kind is ContextVar:
        return "context variable", gc.get_referents(part)  # its name and its default
    if kind in VIEW_TYPES:
        return "view", [VIEW_TYPES[kind], *reduce_view(part)[1]]
    numpy = sys.modules.get("numpy")
    if numpy and kind is numpy.ndarray:  # hash an array by its elements, because a copy may have another memory layout
        return "array", [part.dtype, part.shape, _elements(part)]
    if (kept := kept_content(part)) is not None:
        return "kept", kept
    if is_arrow_array(kind) and not imitates_release():
        return "arrow", [content_of(part)]
    if kind in EARLIER_FORMS:
        part = form_to_hash(part)
    reduced = dispatch_table[kind](part) if kind in dispatch_table else part.__reduce_ex__(4)
    if isinstance(reduced, str):
        return "name", [reduced]
    if kind in ADDED_FIELDS:
        reduced = without_added_fields(kind, reduced)
    function, arguments, state, items, pairs = (*as_in_oldest_python(part, reduced), None, None, None)[:5]
    if type(state) is dict and DECIMAL_ATTRIBUTE in state:  # the digests that releases have stored lack it
        state = {name: value for name, value in state.items() if name != DECIMAL_ATTRIBUTE} or None
    # Pickle turns a subclass of set into a list in hash order, which differs between processes, so hash it as a set.
    if isinstance(part, set | frozenset) and arguments == ([*part],):
        arguments = (frozenset(part),)
    if type(state) is dict and not (cached := cached_property_names(kind)).isdisjoint(state):
        state = {name: value for name, value in state.items() if name not in cached or name in kept_cached}
    if isinstance(part, BaseException):
        arguments = () if _is_own(kind) else arguments
        if type(state) is dict:
            state = {name: value for name, value in state.items() if name not in ("__notes__", KEPT_TRACEBACK)} or None
    return "object", [
        _stable_name(kind),
        _stable_name(function),
        *(each for each in arguments or () if each is not kind),
        *([*state, *state.values()] if type(state) is dict else [state]),
        *(items or ()),
        *chain.from_iterable(pairs or ()),
    ]


def _names_if_plain(kind: type) -> tuple[Any, ...]:
    """Return the start of `decompose_part`'s content if the rest is what ``__getstate__`` returns, and else nothing."""
    names = _names_if_defined_plain(kind)
    # A reducer can be registered at any time, so this is not cached.
    return () if not names or kind in dispatch_table or has_serializer(kind) else names


@cache
def _names_if_defined_plain(kind: type) -> tuple[Any, ...]:
    is_plain = all(
        each.__flags__ & HEAP_TYPE_FLAG and _REDUCTION_HOOKS.isdisjoint(vars(each)) for each in kind.__mro__[:-1]
    )
    if not is_plain or cached_property_names(kind) or reducer_for(kind) or is_pandas(kind):
        return ()
    if differs_between_pythons(kind) or kind in ADDED_FIELDS | EARLIER_FORMS or kind.__module__ in _KEPT_MODULES:
        return ()
    return _stable_name(kind), "__newobj__"


def _is_own(definition: Any) -> bool:
    """Return whether a class or function is part of rayrdma."""
    return str(getattr(definition, "__module__", "")).startswith("rayrdma.")


def _stable_name(definition: Any) -> Any:
    """Return the name under which a class or callable is hashed. All of rayrdma's own share one fixed name.

    The module is left out, because a script's module is ``__main__`` in one process only. So is the scope of a class,
    because a class that is pickled by value keeps its qualified name only in the process that defined it.
    """
    if _is_own(definition):
        return "rayrdma"
    return definition.__name__ if isinstance(definition, type) else getattr(definition, "__qualname__", definition)


def _elements(array: Any) -> Any:
    """Return the content of a NumPy array without its padding bytes, which are arbitrary."""
    dtype = array.dtype
    if dtype.hasobject:
        return array.tolist()
    if dtype.names:
        return [array[name] for name in dtype.names]
    # Long doubles ("g" and "G") contain padding bytes, so convert them to text.
    return (array.astype(str) if dtype.char in "gG" else array).tobytes()
