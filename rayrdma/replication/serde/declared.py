"""Finds the attributes that a class gives its instances, and the defaults that it declares for them.

A dataclass and a pydantic model list their fields. For other attributes, this reads the bytecode of ``__init__``,
because a class that is shipped by value has no source. The constructor itself never runs: its arguments are gone, and
it may have effects.
"""

from __future__ import annotations

import asyncio
import builtins
import dis
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import MISSING, fields, is_dataclass
from decimal import Decimal
from enum import Enum
from functools import partial
from inspect import Parameter, getattr_static, iscoroutinefunction, signature, unwrap
from itertools import pairwise
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple

from rayrdma.replication.serde.digest import MARSHAL_TYPES

_CONSTRUCTORS = "__init__", "__post_init__"
_HARMLESS_CLASSES = (
    *(list, dict, set, frozenset, tuple, bytearray, deque, defaultdict, Counter, OrderedDict, Decimal, *MARSHAL_TYPES),
    *(asyncio.Lock, asyncio.Event, asyncio.Condition, asyncio.Semaphore, asyncio.BoundedSemaphore),
    *(asyncio.Queue, asyncio.PriorityQueue, asyncio.LifoQueue),
)
"""The classes that a default may call. Any other call might have an effect, or read the creator's surroundings."""
_LITERAL_STEPS = (
    *("LOAD_CONST", "LOAD_SMALL_INT", "BUILD_", "LIST_EXTEND", "SET_UPDATE", "BINARY_OP", "UNARY_NEGATIVE"),
    *("PUSH_NULL", "PRECALL", "KW_NAMES", "CALL", "EXTENDED_ARG"),
)


class Attribute(NamedTuple):
    """An attribute that a class gives its instances.

    Attributes:
        default: returns a new copy of its default; None if it has none.
        is_certain: whether a new instance always has that default, and the constructor does nothing more with it.
        parameter: the constructor's parameter that has the default, if any.
    """

    default: Callable[[], Any] | None = None
    is_certain: bool = False
    parameter: str = ""


class _Step(NamedTuple):
    name: str
    value: Any
    offset: int
    effect: int


def declared_attributes(cls: type) -> dict[str, Attribute]:
    """Return the attributes that a class's fields and its constructor give an instance."""
    functions = [(function, [*_steps_of(function)]) for function in _construction_code(cls)]
    uses = Counter(step.value for _, steps in functions for step in steps if step.name.endswith(("_ATTR", "_METHOD")))
    found: dict[str, Attribute] = {}
    for function, steps in functions:
        for index, (owner, step) in enumerate(pairwise(steps)):
            is_own = owner.name == "LOAD_LOCAL" and (owner.value,) == function.__code__.co_varnames[:1]
            if is_own and step.name == "STORE_ATTR" and step.value not in found:
                default, parameter = _assigned_default(function, steps, index)
                # A helper may be called conditionally, or only be passed on as a callback.
                is_certain = function.__name__ in _CONSTRUCTORS and uses[step.value] == 1
                found[step.value] = Attribute(default, is_certain and _always_runs(steps, step), parameter)
    for name, default in _fields_of(cls):
        found.setdefault(name, Attribute(default, True))  # if __post_init__ assigns to it, the default is a placeholder
    return found


def constructor_parameters(cls: type) -> set[str]:
    """Return the names of the parameters of a class's constructors."""
    return {name for function in _construction_code(cls) for name in signature(function).parameters}


def _fields_of(cls: type) -> Iterator[tuple[str, Callable[[], Any] | None]]:
    if is_dataclass(cls):
        for field in fields(cls):
            if callable(field.default_factory):
                yield field.name, field.default_factory
            elif type(field.default) is not type(MISSING):  # a class that is shipped by value has a copy of it
                yield field.name, partial(_same, field.default)
            elif field.init:
                yield field.name, None
    for name, info in getattr(cls, "__pydantic_fields__", {}).items():
        has_default = not (info.is_required() or getattr(info, "default_factory_takes_validated_data", False))
        yield name, partial(info.get_default, call_default_factory=True) if has_default else None


def _same(value: Any) -> Any:
    return value


def _construction_code(cls: type) -> list[FunctionType]:
    """Return a class's constructors, and the ordinary methods that they name, also indirectly."""
    names = [*_CONSTRUCTORS]
    found: list[FunctionType] = []
    for name in names:  # the loop appends to the list
        for base in cls.__mro__:
            function = unwrap(member) if type(member := vars(base).get(name)) is FunctionType else None
            if type(function) is not FunctionType or iscoroutinefunction(function):
                continue
            # The constructor that @dataclass generates only sets the fields.
            if not (name == "__init__" and is_dataclass(base) and _is_generated(function)):
                found.append(function)
                names += [each for each in function.__code__.co_names if each not in names]
                if name not in function.__code__.co_names:  # it does not call the one that it overrides
                    break
            else:
                break
    return found


def _is_generated(function: FunctionType) -> bool:
    return function.__code__.co_qualname.startswith("__create_fn__")


def _steps_of(function: FunctionType) -> Iterator[_Step]:
    """Yield a function's instructions, with one name for the many ways in which Python loads a variable."""
    for each in dis.get_instructions(function):
        names = each.argval if isinstance(each.argval, tuple) else (each.argval,)
        if each.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            yield from (_Step("LOAD_LOCAL", name, each.offset, 1) for name in names)
        elif each.opname.startswith(("STORE_FAST", "STORE_DEREF")):
            yield _Step("STORE_LOCAL", names[0], each.offset, -1)
            second = ("LOAD_LOCAL", 1) if "LOAD" in each.opname else ("STORE_LOCAL", -1)
            yield from (_Step(second[0], name, each.offset, second[1]) for name in names[1:])
        elif each.opcode in dis.hasjrel:
            yield _Step("JUMP", each.argval, each.offset, 0)
        else:
            yield _Step(each.opname, each.argval, each.offset, dis.stack_effect(each.opcode, each.arg))


def _always_runs(steps: list[_Step], store: _Step) -> bool:
    """Return whether no branch leads past an instruction."""
    earlier = [step for step in steps if step.offset < store.offset]
    jumps_past = any(step.name == "JUMP" and step.value > store.offset for step in earlier)
    return not jumps_past and not any(step.name.startswith("RETURN") for step in earlier)


def _assigned_default(function: FunctionType, steps: list[_Step], end: int) -> tuple[Callable[[], Any] | None, str]:
    """Return the default that the instructions before ``end`` compute, if any, and the parameter that has it."""
    start, depth = end, 0
    while depth != 1 and start:
        start -= 1
        depth += steps[start].effect
    expression = steps[start:end]
    # A jump into it shows that it is only the last operand of ``if`` or ``or``.
    targets = {step.value for step in steps if step.name == "JUMP"}
    if depth != 1 or any(expression[0].offset < target <= steps[end].offset for target in targets):
        return None, ""
    if [step.name for step in expression] == ["LOAD_LOCAL"]:
        parameter = signature(function).parameters.get(name := expression[0].value)
        is_rebound = any(step.name == "STORE_LOCAL" and step.value == name for step in steps)
        if parameter is None or parameter.default is Parameter.empty or is_rebound:
            return None, ""
        is_plain = type(parameter.default) in (*MARSHAL_TYPES, tuple) or isinstance(parameter.default, Enum)
        return (partial(deepcopy, parameter.default), name) if is_plain else (None, "")
    if not _is_harmless(function, expression):
        return None, ""
    return partial(_evaluate, function, expression[0].offset, steps[end].offset), ""


def _is_harmless(function: FunctionType, expression: list[_Step]) -> bool:
    """Return whether an expression consists of literals, constants, Enum members and `_HARMLESS_CLASSES`."""
    named: list[Any] = []
    for previous, step in pairwise([_Step("", None, 0, 0), *expression]):
        if step.name == "LOAD_GLOBAL":
            named.append(function.__globals__.get(step.value, getattr(builtins, step.value, MISSING)))
        elif step.name in ("LOAD_ATTR", "LOAD_METHOD"):
            follows_name = previous.name in ("LOAD_GLOBAL", "LOAD_ATTR")
            if not (follows_name and isinstance(named[-1], ModuleType | type(Enum))):
                return False
            owner = named.pop()
            is_enum = isinstance(owner, type)
            named.append((owner.__members__ if is_enum else vars(owner)).get(step.value, MISSING))
        elif not step.name.startswith(_LITERAL_STEPS):
            return False
    return all(
        type(each) in MARSHAL_TYPES or isinstance(each, Enum) or any(each is cls for cls in _HARMLESS_CLASSES)
        for each in named
    )


def _evaluate(function: FunctionType, start: int, end: int) -> Any:
    """Run a function's bytecode between two offsets, which is an expression without jumps or variables."""
    code = function.__code__
    instructions = bytes([dis.opmap["RESUME"], 0, *code.co_code[start:end], dis.opmap["RETURN_VALUE"], 0])
    expression = _same.__code__.replace(
        co_code=instructions,
        co_consts=code.co_consts,
        co_names=code.co_names,
        co_stacksize=code.co_stacksize,
        co_linetable=code.co_linetable,
    )
    return FunctionType(expression, function.__globals__)(None)


def has_class_default(cls: type, name: str) -> bool:
    """Return whether an instance that lacks an attribute would get a value from its class."""
    found = getattr_static(cls, name, MISSING)
    return found is not MISSING and not isinstance(found, MemberDescriptorType)
