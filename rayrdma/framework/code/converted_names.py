"""Finds what a ``migrate`` method would change again if it ran twice.

The result consists of the names of attributes and keys, because those survive a refactoring of the method.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

_WHOLE_STATE = "the state"
_LOOKUPS = {"get", "getattr", "pop", "setdefault"}
_COPYING_CALLS = {"__new__", "cls", "copy", "deepcopy", "dict", "items", "keys", "list", "print", "set", "setattr"}
_COPYING_CALLS |= {"update", "values", "vars", *_LOOKUPS}
_COMPUTATIONS = ast.AugAssign, ast.BinOp, ast.UnaryOp, ast.JoinedStr


def conversions_in(migrate: ast.FunctionDef, with_guarded: bool = False) -> dict[str, int]:
    """Return what a migration does to the state, such as "converts price", each with its line.

    Args:
        with_guarded: whether to include the code under an ``if``, which may test whether the state needs it.
    """
    variables = _Variables(migrate)
    found: dict[str, int] = {}
    for statement, is_guarded in _statements(migrate.body, False):
        parts = [*ast.walk(statement)]
        for part in parts:
            variables.bind(part)
        if with_guarded or not is_guarded:
            found |= {change: statement.lineno for part in parts for change in _changes(part, variables)}
    return found


def _statements(body: list[ast.stmt], is_guarded: bool) -> Iterator[tuple[ast.stmt, bool]]:
    """Yield the simple statements in a block, each with whether it is under an ``if``."""
    for statement in body:
        if isinstance(statement, ast.For):
            yield ast.copy_location(ast.Assign([statement.target], statement.iter), statement), is_guarded
        if isinstance(statement, ast.For | ast.While | ast.With | ast.Try | ast.If):
            inner = [*statement.body, *getattr(statement, "orelse", ())]
            yield from _statements(inner, is_guarded or isinstance(statement, ast.If))
        elif not isinstance(statement, ast.Assert | ast.FunctionDef):
            yield statement, is_guarded


class _Variables:
    """Tracks from which attributes and keys each local variable has its value."""

    def __init__(self, migrate: ast.FunctionDef) -> None:
        parameters = [*migrate.args.posonlyargs, *migrate.args.args]
        self._sources = {each.arg: {_WHOLE_STATE} for each in parameters[1:]}

    def bind(self, part: ast.AST) -> None:
        """Record the variables that a part of a statement assigns to."""
        if isinstance(part, ast.comprehension):
            self._assign(part.target, self.sources(part.iter))
        for target, value in _assignments(part):
            # The result of a call without such arguments may be the new instance.
            self._assign(target, self.sources(value) or ({_WHOLE_STATE} if _creates_instance(value) else set()))

    def _assign(self, target: ast.expr, sources: set[str]) -> None:
        for each in ast.walk(target):
            if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store):
                self._sources[each.id] = sources

    def sources(self, part: ast.AST) -> set[str]:
        """Return the innermost names that an expression reads: ``price`` for ``old["order"].price``."""
        if isinstance(part, ast.Name):
            return self._sources.get(part.id, set())
        inner = [*ast.iter_child_nodes(part)]
        if isinstance(part, ast.Call) and isinstance(part.func, ast.Attribute):  # a method's name is not data
            inner[0] = part.func.value
        found = {name for each in inner for name in self.sources(each)}
        name = _name_of(part)
        return {name} if found and name else found


def _name_of(part: ast.AST) -> str:
    """Return the attribute or the constant key that an expression looks up, or an empty string."""
    if isinstance(part, ast.Attribute):
        return "" if part.attr == "__dict__" else part.attr
    keys: list[ast.expr] = []
    if isinstance(part, ast.Subscript):
        keys = [part.slice]
    elif _callee(part) in _LOOKUPS and isinstance(part, ast.Call):
        keys = part.args[1:2] if _callee(part) == "getattr" else part.args[:1]
    return next((each.value for each in keys if isinstance(each, ast.Constant) and isinstance(each.value, str)), "")


def _callee(part: ast.AST) -> str:
    return ast.unparse(part.func).rpartition(".")[2] if isinstance(part, ast.Call) else ""


def _creates_instance(value: ast.expr) -> bool:
    return isinstance(value, ast.Call) and _callee(value) not in ("dict", "list", "set")


def _assignments(part: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    """Yield each target of an assignment with its value."""
    if isinstance(part, ast.AnnAssign | ast.NamedExpr) and part.value is not None:
        yield part.target, part.value
    elif isinstance(part, ast.Assign):
        for target in part.targets:
            if isinstance(target, ast.Tuple) and isinstance(part.value, ast.Tuple):
                yield from zip(target.elts, part.value.elts, strict=False)
            else:
                yield target, part.value


def _changes(part: ast.AST, variables: _Variables) -> Iterator[str]:
    names: set[str] = set()
    if isinstance(part, _COMPUTATIONS) or (isinstance(part, ast.Call) and _callee(part) not in _COPYING_CALLS):
        names = variables.sources(part)
    elif isinstance(part, ast.comprehension):  # one over the whole state usually copies it
        names = variables.sources(part.iter) - {_WHOLE_STATE}
    yield from (f"converts {name}" for name in sorted(names))
    for target, value in _assignments(part):
        # A constant or a new container would replace what the actor has put there.
        if (name := _name_of(target)) and not (variables.sources(value) or isinstance(value, ast.Name | ast.Attribute)):
            # Each migration may set a version number to another value.
            is_marker = isinstance(value, ast.Constant) and value.value
            yield f"sets {name} to {ast.unparse(value)}" if is_marker else f"resets {name}"
