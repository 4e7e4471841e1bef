"""Finds the attributes that a class gives its instances, and the defaults that it declares for them.

A *record* lists its fields: it is a dataclass, an attrs class or a pydantic model. For other attributes, this reads the
bytecode of ``__init__``, because a class that is shipped by value has no source. The constructor itself never runs: its
arguments are gone, and it may have effects.
"""

from __future__ import annotations

import asyncio
import builtins
import dis
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import partial
from inspect import Parameter, getattr_static, iscoroutinefunction, unwrap
from itertools import accumulate, pairwise
from types import CodeType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple, TypeAlias

from rayrdma.framework.core.serde.digest import MARSHAL_TYPES
from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.lazy_annotations import signature_of

_CONSTRUCTORS = "__init__", "__post_init__", "__attrs_post_init__", "model_post_init"
_IMMUTABLE_TYPES: tuple[Any, ...] = (*MARSHAL_TYPES, Decimal, Fraction, date, timedelta, range, Enum)
_HARMLESS_CLASSES = (
    *(list, dict, set, frozenset, tuple, bytearray, deque, defaultdict, Counter, OrderedDict, *_IMMUTABLE_TYPES),
    *(asyncio.Lock, asyncio.Event, asyncio.Condition, asyncio.Semaphore, asyncio.BoundedSemaphore),
    *(asyncio.Queue, asyncio.PriorityQueue, asyncio.LifoQueue),
)
"""The classes that a default may call. Any other call might have an effect, or read the creator's surroundings."""
_LITERAL_STEPS = (
    *("LOAD_CONST", "LOAD_SMALL_INT", "BUILD_", "LIST_EXTEND", "SET_UPDATE", "BINARY_OP", "UNARY_NEGATIVE"),
    *("PUSH_NULL", "PRECALL", "KW_NAMES", "CALL"),
)
_SPREADING_STEPS = "COPY", "SWAP", "UNPACK_SEQUENCE"
"""The instructions that distribute values among the targets of ``a = b = 0`` and ``a, b = 0, 1``."""
_SETTERS = "__setattr__", "setattr"
_FROM_KEYS = vars(dict)["fromkeys"]
_PRIVATE = "__pydantic_private__"


Default: TypeAlias = Callable[[], Any]


class Attribute(NamedTuple):
    """An attribute that a class gives its instances.

    Attributes:
        default: returns a new copy of its default; None if it has none.
        is_certain: whether a new instance always has that default, and the constructor does nothing more with it.
        parameter: the constructor's parameter that has the default, if any.
        setter: the method that assigns to it; empty for a field that only the generated constructor sets.
    """

    default: Default | None = None
    is_certain: bool = False
    parameter: str = ""
    setter: str = ""


class Step(NamedTuple):
    """An instruction, with the number of values that it adds to the stack."""

    name: str
    value: Any
    offset: int
    effect: int


def declared_attributes(cls: type) -> dict[str, Attribute]:
    """Return the attributes that a class's fields and its constructor give an instance."""
    functions = [(function, [*steps_of(function.__code__)]) for function in construction_code(cls)]
    uses = Counter(step.value for _, steps in functions for step in steps if step.name.endswith(("_ATTR", "_METHOD")))
    found: dict[str, Attribute] = {}
    for function, steps in functions:
        for name, store, default, parameter in _assignments(function, steps):
            other_uses = uses[name] - (store.name == "STORE_ATTR")
            # A helper may be called conditionally, or only be passed on as a callback.
            is_certain = function.__name__ in _CONSTRUCTORS and not other_uses and _always_runs(steps, store)
            found[name] = (
                found[name]._replace(is_certain=False)
                if name in found
                else Attribute(default, is_certain, parameter, function.__name__)
            )
    for name, default in fields_of(cls):
        found.setdefault(name, Attribute(default, True))  # if __post_init__ assigns to it, the default is a placeholder
    return found


def constructor_parameters(cls: type) -> set[str]:
    """Return the names of the parameters of a class's constructors."""
    return {name for function in construction_code(cls) for name in signature_of(function).parameters}


def fields_of(cls: type) -> Iterator[tuple[str, Default | None]]:
    """Yield the fields of a record, each with its default."""
    if is_dataclass(cls):
        for field in fields(cls):
            if callable(field.default_factory):
                yield field.name, field.default_factory
            elif type(field.default) is not type(MISSING):  # a class that is shipped by value has a copy of it
                yield field.name, partial(_same, field.default)
            elif field.init:
                yield field.name, None
    for each in getattr(cls, "__attrs_attrs__", ()):
        has_default = each.default is not sys.modules["attr"].NOTHING
        if has_default and each.converter is None and not getattr(each.default, "takes_self", False):
            yield each.name, getattr(each.default, "factory", partial(_same, each.default))
        elif has_default or each.init:
            yield each.name, None
    if hasattr(cls, "__pydantic_fields__") and not is_dataclass(cls):
        for name, info in (cls.__pydantic_fields__ | getattr(cls, "__private_attributes__", {})).items():
            if info.default_factory is not None:
                takes_data = getattr(info, "default_factory_takes_validated_data", False)
                yield name, None if takes_data else info.default_factory
            elif info.default is not sys.modules["pydantic_core"].PydanticUndefined:
                yield name, partial(deepcopy, info.default)
            elif name in cls.__pydantic_fields__:
                yield name, None


def is_constant(default: Default | None) -> bool:
    """Return whether a field has a default that is always the same, and whose creation has no effect."""
    return getattr(default, "func", None) in (_same, deepcopy) or any(default is cls for cls in _HARMLESS_CLASSES)


def values_of(part: Any) -> dict[str, Any]:
    """Return an instance's attributes, including the private ones, which a pydantic model keeps apart."""
    attributes = attributes_of(part)
    return attributes | (attributes.get(_PRIVATE) or {})


def assign(part: Any, name: str, value: Any) -> None:
    """Give an instance an attribute, even if its class is frozen."""
    if name in getattr(type(part), "__private_attributes__", ()):
        name, value = _PRIVATE, (attributes_of(part).get(_PRIVATE) or {}) | {name: value}
    object.__setattr__(part, name, value)


def _same(value: Any) -> Any:
    return value


def construction_code(cls: type) -> list[FunctionType]:
    """Return a class's constructors, and the ordinary methods that they name, also indirectly."""
    names = [*_CONSTRUCTORS]
    found: list[FunctionType] = []
    for name in names:  # the loop appends to the list
        for base in cls.__mro__:
            function = unwrap(member) if type(member := vars(base).get(name)) is FunctionType else None
            if type(function) is not FunctionType or iscoroutinefunction(function):
                continue
            # The constructor that @dataclass or attrs generates only sets the fields.
            if not (name == "__init__" and _is_generated(function)):
                found.append(function)
                names += [each for each in function.__code__.co_names if each not in names]
                if name not in function.__code__.co_names:  # it does not call the one that it overrides
                    break
            else:
                break
    return found


def may_stay_unset(cls: type, name: str) -> bool:
    """Return whether a dataclass has a handwritten ``__init__`` or ``__setattr__`` that may not set a field."""
    if not is_dataclass(cls) or hasattr(cls, "__pydantic_fields__"):
        return False
    setter = getattr_static(cls, "__setattr__")
    if type(setter) is FunctionType and not _is_generated(setter) and has_class_default(cls, name):
        return True  # it may keep the value under another name
    functions = construction_code(cls)
    written = [each for each in functions if each.__name__ == "__init__"]
    if not written:
        return False
    inherited = (unwrap(vars(base)["__init__"]) for base in cls.__mro__ if "__init__" in vars(base))
    following = next((each for each in inherited if each not in written), None)
    # It may call a generated constructor, which sets each field.
    if "__init__" in written[-1].__code__.co_names and type(following) is FunctionType and _is_generated(following):
        return False
    setters: set[str] = set()
    for function in (*reversed(functions), *functions):  # twice, because a helper may be listed on either side
        if not _can_return_without(function.__code__, name, setters):
            setters.add(function.__name__)
    return "__init__" not in setters


def _can_return_without(code: CodeType, name: str, setters: set[str]) -> bool:
    """Return whether a path through a function neither sets an attribute nor calls one of the methods that do."""
    instructions = [*dis.get_instructions(code)]
    positions = {each.offset: position for position, each in enumerate(instructions)}
    starts = [0, *(each.target for each in dis.Bytecode(code).exception_entries)]  # type: ignore[attr-defined]
    for start in starts:  # the loop appends to the list
        for each in instructions[positions[start] :]:
            # The constant is an argument of ``object.__setattr__``.
            is_store = each.opname in ("STORE_ATTR", "LOAD_CONST") and each.argval == name
            if is_store or (each.opname.endswith(("_ATTR", "_METHOD")) and each.argval in setters):
                break
            if each.opname.startswith("RETURN"):
                return True
            if each.opcode in dis.hasjrel and each.argval not in starts:
                starts.append(each.argval)
            if each.opname.startswith(("JUMP_FORWARD", "JUMP_BACKWARD", "RAISE", "RERAISE")):
                break
    return False


def _is_generated(function: FunctionType) -> bool:
    code = function.__code__
    return code.co_qualname.startswith("__create_fn__") or code.co_filename.startswith("<attrs generated")


def steps_of(code: CodeType) -> Iterator[Step]:
    """Yield a function's instructions, with one name for the many ways in which Python loads a variable."""
    prefix = None
    for each in dis.get_instructions(code):
        if prefix is not None:  # an instruction starts with its prefixes, without which it has another argument
            each, prefix = each._replace(offset=prefix), None
        if each.opname == "EXTENDED_ARG":
            prefix = each.offset
            continue
        names = each.argval if isinstance(each.argval, tuple) else (each.argval,)
        if each.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            yield from (Step("LOAD_LOCAL", name, each.offset, 1) for name in names)
        elif each.opname.startswith(("STORE_FAST", "STORE_DEREF")):
            yield Step("STORE_LOCAL", names[0], each.offset, -1)
            second = ("LOAD_LOCAL", 1) if "LOAD" in each.opname else ("STORE_LOCAL", -1)
            yield from (Step(second[0], name, each.offset, second[1]) for name in names[1:])
        elif each.opcode in dis.hasjrel:
            yield Step("JUMP", each.argval, each.offset, 0)
        else:
            yield Step(each.opname, each.argval, each.offset, dis.stack_effect(each.opcode, each.arg))


def _always_runs(steps: list[Step], store: Step) -> bool:
    """Return whether no branch leads past an instruction."""
    earlier = [step for step in steps if step.offset < store.offset]
    jumps_past = any(step.name == "JUMP" and step.value > store.offset for step in earlier)
    return not jumps_past and not any(step.name.startswith("RETURN") for step in earlier)


def _assignments(function: FunctionType, steps: list[Step]) -> Iterator[tuple[str, Step, Default | None, str]]:
    """Yield each attribute that a method gives ``self``, with the instruction, the default and its parameter."""
    own = function.__code__.co_varnames[:1]
    for index, (previous, step, following) in enumerate(zip(steps, steps[1:], steps[2:], strict=False), 1):
        is_self = previous.name == "LOAD_LOCAL" and (previous.value,) == own
        is_text = step.name == "LOAD_CONST" and type(step.value) is str
        if is_self and step.name == "STORE_ATTR":
            yield step.value, step, *_default_of(function, steps, _value_of_target(steps, index - 1), previous)
        # A frozen class needs ``object.__setattr__(self, "name", value)``, or the same through ``super()``.
        elif is_text and steps[index - 1 - is_self].value in (_SETTERS if is_self else ("__setattr__",)):
            depths = accumulate(each.effect for each in steps[index + 1 :])
            call = next((at for at, depth in enumerate(depths, index + 1) if depth < 1), index)
            yield step.value, step, *_default_of(function, steps, steps[index + 1 : call], steps[call])
        elif is_text and following.name == "STORE_SUBSCR" and previous.value == "__dict__":
            yield step.value, step, None, ""


def _value_of_target(steps: list[Step], target: int) -> list[Step]:
    """Return the instructions of an assignment up to one of its targets. They discard the other targets' values."""
    merged = [*steps]
    for index, (owner, store) in enumerate(pairwise(steps)):
        if owner.name == "LOAD_LOCAL" and store.name == "STORE_ATTR":
            merged[index : index + 2] = owner._replace(name="NOP", effect=0), store._replace(name="POP_TOP", effect=-1)
    end = target
    while end < len(steps) and merged[end].name in ("NOP", "POP_TOP", *_SPREADING_STEPS):
        end += 1
    # The statement starts where the stack is as deep as after its last target.
    start, depth = end - 1, merged[end - 1].effect
    while depth and start:
        start -= 1
        depth += merged[start].effect
    names = [step.name for step in merged[start:end]]
    # The targets of ``a = b = []`` share one list, but each default would be a list of its own.
    is_shared = "COPY" in names and any(name.startswith(("BUILD_", "CALL")) for name in names)
    return [] if is_shared else merged[start:target]


def _default_of(
    function: FunctionType, steps: list[Step], expression: list[Step], end: Step
) -> tuple[Default | None, str]:
    """Return the default that an expression before ``end`` computes, if any, and the parameter that has it."""
    # A jump into it shows that it is only the last operand of ``if`` or ``or``.
    targets = {step.value for step in steps if step.name == "JUMP"}
    if not _is_complete(expression) or any(expression[0].offset < target <= end.offset for target in targets):
        return None, ""
    if [step.name for step in expression] == ["LOAD_LOCAL"]:
        parameter = signature_of(function).parameters.get(name := expression[0].value)
        is_rebound = any(step.name == "STORE_LOCAL" and step.value == name for step in steps)
        if parameter is None or parameter.default is Parameter.empty or is_rebound:
            return None, ""
        return (partial(deepcopy, parameter.default), name) if _is_immutable(parameter.default) else (None, "")
    if not _is_harmless(function, expression):
        return None, ""
    return partial(_evaluate, function, expression, end.offset), ""


def _is_complete(expression: list[Step]) -> bool:
    """Return whether some instructions use only the values that they have pushed. Others would crash `_evaluate`."""
    depth = 0
    for step in expression:
        needed = step.value if step.name in ("COPY", "SWAP") else step.name == "UNPACK_SEQUENCE"
        if depth < needed or depth + step.effect < 1:
            return False
        depth += step.effect
    return depth > 0


def _is_harmless(function: FunctionType, expression: list[Step]) -> bool:
    """Return whether an expression consists of literals, constants, Enum members and `_HARMLESS_CLASSES`."""
    named: list[Any] = []
    for previous, step in pairwise([Step("", None, 0, 0), *expression]):
        if step.name == "LOAD_GLOBAL":
            named.append(function.__globals__.get(step.value, getattr(builtins, step.value, MISSING)))
        elif step.name in ("LOAD_ATTR", "LOAD_METHOD"):
            follows_name = previous.name in ("LOAD_GLOBAL", "LOAD_ATTR")
            if not (follows_name and isinstance(named[-1], ModuleType | type)):
                return False
            owner = named.pop()
            members = getattr(owner, "__members__", {}) if isinstance(owner, type) else {}
            named.append(members.get(step.value, getattr_static(owner, step.value, MISSING)))
        elif not step.name.startswith((*_LITERAL_STEPS, *_SPREADING_STEPS, "NOP", "POP_TOP")):
            return False
    return all(_is_immutable(each) or _is_harmless_call(each) for each in named)


def _is_immutable(value: Any) -> bool:
    return all(map(_is_immutable, value)) if type(value) in (tuple, frozenset) else isinstance(value, _IMMUTABLE_TYPES)


def _is_harmless_call(callee: Any) -> bool:
    if isinstance(callee, type) and is_dataclass(callee):
        return not construction_code(callee) and all(each is None or is_constant(each) for _, each in fields_of(callee))
    return isinstance(callee, type(Enum)) or any(callee is each for each in (*_HARMLESS_CLASSES, _FROM_KEYS))


def _evaluate(function: FunctionType, expression: list[Step], end: int) -> Any:
    """Run a part of a function's bytecode that has no jumps or variables, and return the value that it pushes last."""
    code = function.__code__
    instructions = bytearray([dis.opmap["RESUME"], 0])
    for step, stop in zip(expression, [*(each.offset for each in expression[1:]), end], strict=True):
        is_replaced = step.name in ("NOP", "POP_TOP")
        instructions += bytes([dis.opmap[step.name], 0]) if is_replaced else code.co_code[step.offset : stop]
    depth = sum(step.effect for step in expression)
    instructions += bytes([dis.opmap["BUILD_TUPLE"], depth, dis.opmap["RETURN_VALUE"], 0])
    extract = _same.__code__.replace(
        co_code=bytes(instructions),
        co_consts=code.co_consts,
        co_names=code.co_names,
        co_stacksize=code.co_stacksize,
        co_linetable=code.co_linetable,
    )
    return FunctionType(extract, function.__globals__)(None)[-1]


def has_class_default(cls: type, name: str) -> bool:
    """Return whether an instance that lacks an attribute would get a value from its class."""
    found = getattr_static(cls, name, MISSING)
    return found is not MISSING and not isinstance(found, MemberDescriptorType)
