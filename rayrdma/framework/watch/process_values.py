"""Finds the values that each process computes differently, although no call in a method shows that (rule E7).

The search is by name, so it finds only the usual spellings. The comparison of replicas finds the others.
"""

from __future__ import annotations

import ast
import dis
import linecache
import sys
from functools import lru_cache
from importlib.util import resolve_name
from typing import Any

_CLOCKS = frozenset({"time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"})
"""These count only without arguments, unlike ``datetime.time(9)``."""
_SOURCES = frozenset(
    {"now", "utcnow", "today", "getpid", "gethostname", "urandom", "uuid1", "uuid4", "uuid7"}
    | {"token_bytes", "token_hex", "token_urlsafe"}
)
_OUTPUT = frozenset({"print", "debug", "info", "warning", "error", "exception", "critical"})


def is_set_per_process(namespace: dict[str, Any], name: str) -> bool:
    """Return whether a module computes a global from a clock, from entropy or from its process when it is imported."""
    # A script's globals have no spec. They are pickled with the class, and so are the same in all replicas.
    if namespace.get("__spec__") is None:
        return False
    own, imported = _scan("".join(linecache.getlines(namespace.get("__file__") or "", namespace)))
    module, original = imported.get(name, ("", ""))
    exporter = sys.modules.get(resolve_name(module, namespace["__package__"])) if module else None
    if exporter is None or vars(exporter) is namespace:
        return name in own
    return name in own or is_set_per_process(vars(exporter), original)


@lru_cache(maxsize=256)
def _scan(source: str) -> tuple[set[str], dict[str, tuple[str, str]]]:
    """Return those globals of a module, and for each that it imports, the module and the name there."""
    own: set[str] = set()
    imported: dict[str, tuple[str, str]] = {}
    try:
        statements = ast.parse(source).body
    except (SyntaxError, ValueError):  # the file has been edited since the import
        statements = []
    for statement in statements:
        if isinstance(statement, ast.ImportFrom):
            module = "." * statement.level + (statement.module or "")
            imported |= {each.asname or each.name: (module, each.name) for each in statement.names}
        elif isinstance(statement, ast.Assign | ast.AnnAssign) and statement.value and _varies(statement.value, own):
            names = (each for each in ast.walk(statement) if isinstance(each, ast.Name))
            own |= {each.id for each in names if isinstance(each.ctx, ast.Store)}
    return own, imported


def _varies(node: ast.AST, own: set[str]) -> bool:
    if isinstance(node, ast.Call):
        name = getattr(node.func, "attr", getattr(node.func, "id", ""))
        if name in _SOURCES or (name in _CLOCKS and not (node.args or node.keywords)):
            return True
    parts = () if isinstance(node, ast.Lambda) else ast.iter_child_nodes(node)
    return getattr(node, "id", None) in own or any(_varies(each, own) for each in parts)


def output_lines(steps: list[dis.Instruction]) -> set[int]:
    """Return the lines of a function's calls that print or log, whose arguments do not reach the state."""
    places = [(step, step.positions) for step in steps if step.positions]
    starts = {
        (at.lineno, at.col_offset) for step, at in places if step.opcode in dis.hasname and step.argval in _OUTPUT
    }
    calls = [at for step, at in places if step.opname.startswith("CALL") and (at.lineno, at.col_offset) in starts]
    return {line for at in calls for line in range(at.lineno or 0, (at.end_lineno or 0) + 1)}


def numpy_clock_lines(steps: list[dis.Instruction]) -> frozenset[int]:
    """Return the lines on which a function may read the real clock through ``numpy.datetime64("now")``."""
    if not any(type(step.argval) is str and step.argval.startswith("datetime64") for step in steps):
        return frozenset()
    constants = (step for step in steps if step.opname == "LOAD_CONST" and step.argval in ("now", "today"))
    return frozenset(step.positions.lineno for step in constants if step.positions and step.positions.lineno)
