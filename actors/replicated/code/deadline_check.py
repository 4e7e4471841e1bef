"""Refuses a class that compares a caller's deadline with ``time.monotonic()``.

A caller's monotonic clock counts from its node's boot. A method's must survive a change of node and a reboot, so it
reads log time, and such a deadline would always seem to have passed.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from types import FunctionType

from rayrdma.actors.replicated.determinism.clock import MONOTONIC_CLOCKS
from rayrdma.model.errors import UsageError
from rayrdma.replication.serde.definitions import names_used_by


@lru_cache(maxsize=256)
def check_deadlines(cls: type) -> None:
    """Raise UsageError if a method compares the monotonic clock with an argument, or an attribute that holds one."""
    if names_used_by(cls, *dir(cls)).isdisjoint(MONOTONIC_CLOCKS):
        return
    methods = [*_parsed_methods(cls)]
    attributes = {
        target
        for method in methods
        for target, value in _assignments(method)
        if "." in target and ast.unparse(value) in _arguments(method)
    }
    for method in methods:
        for name in sorted(_compared_with_clock(method) & (attributes | _arguments(method))):
            raise UsageError(
                f"{cls.__name__}.{method.name} compares {name} with `time.monotonic()`, which in a replicated actor is "
                "not the caller's clock; use `time.time()` on both sides, or pass a duration"
            )


def _parsed_methods(cls: type) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for _, function in inspect.getmembers_static(cls, lambda member: isinstance(member, FunctionType)):
        with suppress(OSError, SyntaxError):  # it has no source, or is a lambda inside a longer statement
            tree = ast.parse(textwrap.dedent(inspect.getsource(function))).body[0]
            if isinstance(tree, ast.FunctionDef | ast.AsyncFunctionDef):
                yield tree


def _assignments(method: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    for part in ast.walk(method):
        if isinstance(part, ast.Assign):
            yield from ((ast.unparse(target), part.value) for target in part.targets)
        elif isinstance(part, ast.AnnAssign | ast.AugAssign | ast.NamedExpr) and part.value is not None:
            yield ast.unparse(part.target), part.value


def _arguments(method: ast.FunctionDef | ast.AsyncFunctionDef) -> set[str]:
    """Return the parameters that hold what a caller has passed. A private method's come from the actor itself."""
    if method.name.startswith("_") and not method.name.endswith("__"):
        return set()
    return {each.arg for each in ast.walk(method.args) if isinstance(each, ast.arg)} - dict(_assignments(method)).keys()


def _compared_with_clock(method: ast.AST) -> set[str]:
    """Return the expressions that are compared with a reading of the clock, or from which one is subtracted."""
    variables = {target for target, value in _assignments(method) if _is_reading(value)}
    pairs: list[tuple[ast.expr, ast.expr]] = []
    for part in ast.walk(method):
        if isinstance(part, ast.Compare):
            sides = [part.left, *part.comparators]
            pairs += (*pairwise(sides), *pairwise(reversed(sides)))
        # The other order is no sign, because ``now - window`` subtracts a duration.
        elif isinstance(part, ast.BinOp) and isinstance(part.op, ast.Sub):
            pairs.append((part.left, part.right))
    return {ast.unparse(other) for other, clock in pairs if _is_reading(clock) or ast.unparse(clock) in variables}


def _is_reading(part: ast.expr) -> bool:
    return isinstance(part, ast.Call) and ast.unparse(part.func).rpartition(".")[2] in MONOTONIC_CLOCKS
