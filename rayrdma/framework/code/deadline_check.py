"""Refuses a class that compares a caller's deadline with ``time.monotonic()``.

A caller's monotonic clock counts from its node's boot. A method's must survive a change of node and a reboot, so it
reads log time, and such a deadline would always seem to have passed.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise, repeat
from types import CodeType, FunctionType
from typing import NamedTuple

from rayrdma.framework.determinism.clock import MONOTONIC_CLOCKS
from rayrdma.model.errors import UsageError

_Method = ast.FunctionDef | ast.AsyncFunctionDef


@lru_cache(maxsize=256)
def check_deadlines(cls: type) -> None:
    """Raise UsageError if a method compares the monotonic clock with an argument, or an attribute that holds one."""
    functions = [each for _, each in inspect.getmembers_static(cls, lambda member: isinstance(member, FunctionType))]
    if not any(_names_clock(each.__code__) for each in functions):
        return
    methods = [*_parsed_methods(functions)]
    flow = _Flow(methods)
    for method in methods:
        if name := next(flow.measured_since(method), ""):
            raise UsageError(
                f"{cls.__name__}.{method.name} subtracts {name} from `time.monotonic()`, which in a replicated actor "
                "is not the caller's clock; use `time.time()` on both sides, or pass a duration"
            )
    if any(map(flow.returns_clock, methods)):  # a caller may pass the actor's own reading back
        return
    for method in methods:
        if name := next(flow.compared_with_clock(method), ""):
            raise UsageError(
                f"{cls.__name__}.{method.name} compares {name} with `time.monotonic()`, which in a replicated actor is "
                "not the caller's clock; use `time.time()` on both sides, or pass a duration"
            )


def _names_clock(code: CodeType) -> bool:
    nested = (each for each in code.co_consts if isinstance(each, CodeType))
    return not {*code.co_names}.isdisjoint(MONOTONIC_CLOCKS) or any(map(_names_clock, nested))


def _parsed_methods(functions: list[FunctionType]) -> Iterator[_Method]:
    for function in functions:
        with suppress(OSError, SyntaxError):  # it has no source, or is a lambda inside a longer statement
            tree = ast.parse(textwrap.dedent(inspect.getsource(function))).body[0]
            if isinstance(tree, _Method):
                yield tree


class _Value(NamedTuple):
    """What is known about a number, or about all numbers in a container.

    Attributes:
        readings: how many readings of the clock it adds up: 1 for a time, and 0 for a duration; None if unknown.
        passed: the text of a term that a caller has passed; empty if there is none.
    """

    readings: int | None
    passed: str = ""


_UNKNOWN, _CONSTANT = _Value(None), _Value(0)
_SELECTORS = frozenset({"min", "max", "float", "int", "sorted", "list", "tuple", "heappop"})
_GETTERS = frozenset({"get", "pop", "popleft", "values", "items", "copy"})
_SETTERS = frozenset({"append", "appendleft", "add", "setdefault"})


class _Flow:
    """Follows arguments and readings of the clock through a class's variables, containers and private methods.

    A comparison is wrong if one side has more readings than the other, and a caller's value makes up for them.
    Whatever may be either counts as unknown, because a wrong refusal would stop a correct program.
    """

    def __init__(self, methods: list[_Method]) -> None:
        self._methods = {method.name: method for method in methods}
        # By method and variable; an attribute has no method. Each source is a method's expression, or an argument.
        self._sources: dict[tuple[str, str], list[tuple[str, ast.expr | None]]] = defaultdict(list)
        self._visiting: set[tuple[str, str]] = set()
        self._values: dict[tuple[str, str], _Value] = {}
        for method in methods:
            if not method.name.startswith("_") or method.name.endswith("__"):
                for name in _parameters(method)[1:]:
                    self._sources[method.name, name].append((method.name, None))
            for part in ast.walk(method):
                self._record(method.name, part)

    def _record(self, method: str, part: ast.AST) -> None:
        stores: list[tuple[ast.expr, ast.expr]] = []
        if isinstance(part, ast.Assign):
            stores += ((target, part.value) for target in part.targets)
        elif isinstance(part, ast.AnnAssign | ast.AugAssign | ast.NamedExpr) and part.value is not None:
            stores.append((part.target, part.value))
        elif isinstance(part, ast.For | ast.comprehension):
            stores.append((part.target, part.iter))
        elif isinstance(part, ast.Call) and part.args and _called(part) == "heappush":
            stores.append((part.args[0], part.args[-1]))
        elif isinstance(part, ast.Call) and isinstance(part.func, ast.Attribute):
            if part.func.attr in _SETTERS and part.args:
                stores.append((part.func.value, part.args[-1]))
            elif (callee := self._methods.get(part.func.attr)) is not None:
                keywords = ((str(each.arg), each.value) for each in part.keywords)
                for name, value in (*zip(_parameters(callee)[1:], part.args, strict=False), *keywords):
                    self._sources[callee.name, name].append((method, value))
            elif part.func.attr not in _GETTERS:  # an object's own method may store a reading in it
                stores.append((part.func.value, part))
        for target, value in stores:  # the loop appends the parts of a tuple
            if isinstance(target, ast.Tuple):
                is_parallel = isinstance(value, ast.Tuple) and len(value.elts) == len(target.elts)
                stores += zip(target.elts, getattr(value, "elts", ()) if is_parallel else repeat(value), strict=False)
            elif isinstance(target, ast.Subscript):
                stores.append((target.value, value))
            if (key := _key(method, target))[1]:
                self._sources[key].append((method, value))

    def returns_clock(self, method: _Method) -> bool:
        """Return whether a public method returns a time on the actor's clock."""
        results = (part.value for part in ast.walk(method) if isinstance(part, ast.Return) and part.value)
        values = (self._value(method.name, each) for each in results if not self._is_since_argument(method.name, each))
        return method.name[0] != "_" and any(each.readings == 1 for each in values)

    def _passes_clock(self, method: _Method) -> bool:
        """Return whether a method puts a time on the actor's clock into a message or a record, which may come back."""
        calls = (part for part in ast.walk(method) if isinstance(part, ast.Call) and _called(part) not in _SELECTORS)
        arguments = (each for call in calls for each in (*call.args, *(keyword.value for keyword in call.keywords)))
        return any(self._value(method.name, each) == _Value(1) for each in arguments)

    def _is_since_argument(self, method: str, part: ast.expr) -> bool:
        """Return whether an expression is ``now - argument``, or a variable that only such expressions set."""
        if isinstance(part, ast.Name):
            sources = [each for _, each in self._sources.get(_key(method, part), ())]
            return bool(sources) and all(
                isinstance(each, ast.BinOp) and self._is_since_argument(method, each) for each in sources
            )
        if not (isinstance(part, ast.BinOp) and isinstance(part.op, ast.Sub)):
            return False
        right = self._value(method, part.right)
        return self._value(method, part.left) == _Value(1) and bool(right.passed) and right.readings == 0

    def measured_since(self, method: _Method) -> Iterator[str]:
        """Yield the values of callers that a method subtracts from the clock, and then uses the result as a duration.

        If the value were a duration, the result would be a time, which only the class's own comparisons could use.
        """
        if any(self.returns_clock(each) or self._passes_clock(each) for each in self._methods.values()):
            return
        for part in ast.walk(method):
            for operand in self._durations_in(method, part):
                if self._is_since_argument(method.name, operand):
                    source = self._sources[method.name, operand.id][0][1] if isinstance(operand, ast.Name) else operand
                    assert isinstance(source, ast.BinOp)
                    yield ast.unparse(source.right)

    def _durations_in(self, method: _Method, part: ast.AST) -> list[ast.expr]:
        """Return the operands of a statement or a call for which a time on the actor's clock would be useless."""
        values: list[ast.expr] = []
        target = None
        if isinstance(part, ast.Return) and method.name[0] != "_" and not self._calls(method.name):
            values = [part.value] if part.value else []
        elif isinstance(part, ast.AugAssign) and isinstance(part.op, ast.Add):
            values = [part.value]
        elif isinstance(part, ast.Assign):
            target, values = part.targets[0], [part.value]
        elif isinstance(part, ast.Call) and isinstance(part.func, ast.Attribute) and part.func.attr in _SETTERS:
            target, values = part.func.value, part.args[-1:]
        while isinstance(target, ast.Subscript):
            target = target.value
        # A class that reads its clock only in such differences has nothing to compare a stored one with.
        is_own = isinstance(target, ast.Attribute) and ast.unparse(target.value) == "self"
        if target is not None and not (is_own and self._only_subtracts()):
            return []
        return [*map(_unscaled, values)]

    def _calls(self, name: str) -> bool:
        parts = (part for method in self._methods.values() for part in ast.walk(method))
        return any(isinstance(part, ast.Attribute) and part.attr == name for part in parts)

    def _only_subtracts(self) -> bool:
        """Return whether the class uses the clock only to subtract the values of callers from it."""
        for name, method in self._methods.items():
            parts = [part for part in ast.walk(method) if isinstance(part, ast.expr)]
            assignments = (each for each in ast.walk(method) if isinstance(each, ast.Assign))
            held = {id(each.value) for each in assignments if isinstance(each.targets[0], ast.Name)}
            minuends = {id(getattr(part, "left", None)) for part in parts if self._is_since_argument(name, part)}
            modules = {id(each) for part in parts if _is_reading(part) for each in ast.walk(part) if each is not part}
            for part in (each for each in parts if id(each) not in minuends and id(each) not in modules):
                is_loaded = isinstance(part, ast.Name) and isinstance(part.ctx, ast.Load)
                if (is_loaded and self._value(name, part) == _Value(1) and not self._is_since_argument(name, part)) or (
                    _is_reading(part) and id(part) not in held
                ):
                    return False
        return True

    def compared_with_clock(self, method: _Method) -> Iterator[str]:
        """Yield the values of callers that a method compares with the clock, or from which it subtracts a reading."""
        for part in ast.walk(method):
            differences = []
            if isinstance(part, ast.Compare) and not isinstance(part.ops[0], ast.Is | ast.IsNot | ast.In | ast.NotIn):
                differences = [ast.BinOp(a, ast.Sub(), b) for a, b in pairwise((part.left, *part.comparators))]
            elif isinstance(part, ast.BinOp):
                differences = [part]
            for value in (self._value(method.name, each) for each in differences):
                # Outside a comparison, ``now - window`` is no sign, because it may subtract a duration.
                if value.passed and value.readings and (value.readings < 0 or isinstance(part, ast.Compare)):
                    yield value.passed

    def _value(self, method: str, part: ast.expr) -> _Value:
        if _is_reading(part):
            return _Value(1)
        if isinstance(part, ast.Constant):
            return _CONSTANT
        if (key := _key(method, part)) in self._sources:
            return self._variable(key, ast.unparse(part))
        if isinstance(part, ast.BinOp) and isinstance(part.op, ast.Add | ast.Sub):
            left, right = self._value(method, part.left), self._value(method, part.right)
            if left.readings is None or right.readings is None:
                return _UNKNOWN
            readings = left.readings + (right.readings if isinstance(part.op, ast.Add) else -right.readings)
            # In ``now + timeout``, the caller's value is a duration, and the sum is the actor's own time.
            is_own_time = readings > 0 and isinstance(part.op, ast.Add)
            return _Value(readings, "" if is_own_time else left.passed or right.passed)
        if isinstance(part, ast.Attribute | ast.Subscript):  # a field of a caller's record, or an item
            value = self._value(method, part.value)
            return value if value.passed else _UNKNOWN
        options = _options(part)
        return _UNKNOWN if options is None else _either([self._value(method, each) for each in options])

    def _variable(self, key: tuple[str, str], text: str) -> _Value:
        if key in self._visiting:
            return _UNKNOWN
        if key not in self._values:
            self._visiting.add(key)
            sources = self._sources[key]
            found = [_Value(0, text) if part is None else self._value(method, part) for method, part in sources]
            self._visiting.remove(key)
            self._values[key] = _either(found)
        if (value := self._values[key]) == _CONSTANT:  # other code may fill it
            return _UNKNOWN
        # A stored ``now - window`` may be compared with a constant that stands for "never".
        return _Value(value.readings, text if value.passed and (not value.readings or key[0]) else "")


def _options(part: ast.expr) -> list[ast.expr] | None:
    """Return the expressions from which another one takes its value or its items; None if it computes that."""
    if isinstance(part, ast.Tuple | ast.List | ast.Set):
        return part.elts
    if isinstance(part, ast.Dict | ast.BoolOp):
        return part.values
    if isinstance(part, ast.IfExp):
        return [part.body, part.orelse]
    if isinstance(part, ast.Call) and _called(part) in _SELECTORS:
        return part.args
    if isinstance(part, ast.Call) and isinstance(part.func, ast.Attribute) and part.func.attr in _GETTERS:
        return [part.func.value, *part.args[1:]]
    return None


def _unscaled(part: ast.expr) -> ast.expr:
    """Return an expression without its rounding and its change of unit."""
    if isinstance(part, ast.BinOp) and isinstance(part.op, ast.Mult | ast.Div | ast.FloorDiv):
        return _unscaled(part.right if isinstance(part.left, ast.Constant) else part.left)
    is_rounded = isinstance(part, ast.Call) and part.args and _called(part) in ("round", "int")
    return _unscaled(part.args[0]) if isinstance(part, ast.Call) and is_rounded else part


def _either(values: list[_Value]) -> _Value:
    """Return what holds for each of some values. A constant, such as 0 or None, stands in for any kind of number."""
    telling = [each for each in values if each != _CONSTANT]
    if len({each.readings for each in telling}) > 1:
        return _UNKNOWN
    return max(telling, key=lambda each: each.passed, default=_CONSTANT)


def _key(method: str, part: ast.expr) -> tuple[str, str]:
    if isinstance(part, ast.Name):
        return method, part.id
    if isinstance(part, ast.Subscript) and isinstance(name := getattr(part.slice, "value", None), str):
        return "", name  # a dict that serves as a record
    return "", part.attr if isinstance(part, ast.Attribute) else ""


def _parameters(method: _Method) -> list[str]:
    return [each.arg for each in (*method.args.posonlyargs, *method.args.args, *method.args.kwonlyargs)]


def _called(call: ast.Call) -> str:
    return ast.unparse(call.func).rpartition(".")[2]


def _is_reading(part: ast.expr) -> bool:
    return isinstance(part, ast.Call) and _called(part) in MONOTONIC_CLOCKS
