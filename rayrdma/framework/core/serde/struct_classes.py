"""Pickles the class of a ``msgspec.Struct`` by value.

cloudpickle creates an empty class and then sets its attributes, but a ``Struct`` gets its fields only at creation.
"""

from __future__ import annotations

from functools import partial
from inspect import get_annotations
from typing import Any

from msgspec import NODEFAULT, Struct, defstruct, field

from rayrdma.lazy_annotations import settle_annotations

_OPTIONS = (
    "array_like", "cache_hash", "dict", "eq", "forbid_unknown_fields", "frozen", "gc", "omit_defaults", "order",
    "repr_omit_defaults", "tag", "tag_field", "weakref",
)  # fmt: skip
_FACTORY = type(defstruct("Sample", [("items", list, field(default_factory=list))]).__struct_defaults__[0])
"""The private class in which msgspec keeps a default factory."""


def describe_struct(cls: type[Struct]) -> tuple[dict[str, dict[str, Any]], dict[str, Any]]:
    """Return the arguments of ``msgspec.field`` for each field that a class declares, and the class's options."""
    settle_annotations(cls)
    declared = get_annotations(cls)
    defaults = dict(zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False))
    fields = {
        name: {"name": encoded, **_default_argument(defaults.get(name, NODEFAULT))}
        for name, encoded in zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True)
        if name in declared
    }
    options = {option: getattr(cls.__struct_config__, option) for option in _OPTIONS}
    return fields, options | {"kw_only": not fields.keys() <= {*cls.__match_args__}}


def _default_argument(default: Any) -> dict[str, Any]:
    if type(default) is _FACTORY:
        return {"default_factory": default.factory}
    return {} if default is NODEFAULT else {"default": default}


def with_struct_fields(cls: type[Struct], reduced: Any) -> Any:
    """Change cloudpickle's reduction of a class, so that it creates the class with its fields and options."""
    make, (metaclass, *arguments), *rest = reduced
    create = partial(new_struct_class, metaclass, *describe_struct(cls), "__post_init__" in vars(cls))
    return make, (create, *arguments), *rest


def new_struct_class(
    metaclass: Any,
    fields: dict[str, dict[str, Any]],
    options: dict[str, Any],
    has_post_init: bool,
    name: str,
    bases: tuple[type, ...],
    members: dict[str, Any],
) -> Any:
    """Create a class whose methods and annotations cloudpickle then sets. Stored pickles refer to this function."""
    members = members | {each: field(**arguments) for each, arguments in fields.items()}
    members["__annotations__"] = dict.fromkeys(fields, Any)
    if has_post_init:  # msgspec looks it up only now, before the real one is loaded
        members["__post_init__"] = lambda self: self.__post_init__()
    cls = metaclass(name, bases, members, **options)
    del cls.__annotations__  # on Python 3.14, these would hide the real ones
    return cls
