"""The read `SHOW_STATE`: a bounded view of an actor's instance, or of a part of it."""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any

import msgspec

from rayrdma.framework.core.inspection.values import attributes_of, container_type, describe, is_closed
from rayrdma.framework.core.serde.calls import pack_exception
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE

MAX_ENTRIES = 100
MAX_ENTRY_CHARS = 200
MAX_VALUE_CHARS = 10_000
MAX_PATH_CHARS = 1_000


class StateView(msgspec.Struct, frozen=True):
    """A part of an actor's state, as text.

    Attributes:
        name: the part's attribute, or its key in brackets.
        kind: the name of its class.
        length: the number of its items; None unless it is a container.
        value: the start of a text like its ``repr``.
        entries: its first 100 attributes or items. Those have no entries themselves.
    """

    name: str
    kind: str
    length: int | None
    value: str
    entries: list[StateView] = []


def read_state(instance: Any, arguments: bytes) -> bytes:
    """Execute `SHOW_STATE`."""
    return respond(partial(_show, instance), arguments)


def respond(query: Callable[..., Any], arguments: bytes) -> bytes:
    """Return the packed result or error of a query. No error may escape, because it would restart the replica."""
    try:
        return dump(ENCODE(query(*load(arguments)[0])), "the view")
    except Exception as error:
        return pack_exception(error)


def _show(instance: Any, path: str) -> StateView:
    value = _follow(instance, path)
    entries = [_view(name, part, MAX_ENTRY_CHARS, []) for name, part in islice(_entries(value), MAX_ENTRIES)]
    return _view(path, value, MAX_ENTRY_CHARS if entries else MAX_VALUE_CHARS, entries)


def _view(name: str, value: Any, max_chars: int, entries: list[StateView]) -> StateView:
    base = container_type(value)
    name = name.encode(errors="backslashreplace").decode()
    return StateView(name, type(value).__name__, base and base.__len__(value), describe(value, max_chars), entries)


def _entries(value: Any) -> Iterator[tuple[str, Any]]:
    base = container_type(value)
    if base is dict:
        yield from ((f"[{describe(key, MAX_ENTRY_CHARS)}]", part) for key, part in dict.items(value))
    elif base is not None:
        yield from ((f"[{index}]", part) for index, part in enumerate(base.__iter__(value)))
    elif not is_closed(value):
        yield from attributes_of(value)


def _follow(instance: Any, path: str) -> Any:
    """Return the part that a path such as ``orders["a-17"].items[0]`` names."""
    invalid = UsageError(f"{path!r:.80} is not an attribute; write it like orders or \"orders['a-17'].items[0]\"")
    if len(path) > MAX_PATH_CHARS:
        raise invalid

    def evaluate(node: ast.expr) -> Any:
        if isinstance(node, ast.Attribute):
            return _attribute(evaluate(node.value), node)
        if isinstance(node, ast.Subscript):
            return _item(evaluate(node.value), ast.literal_eval(node.slice), node)
        if isinstance(node, ast.Name):
            return instance
        raise invalid

    try:
        separator = "" if path[:1] in ("", "[") else "."
        return evaluate(ast.parse(f"self{separator}{path.removeprefix('self.')}", mode="eval").body)
    except UsageError:
        raise
    except Exception:
        raise invalid from None


def _attribute(value: Any, node: ast.Attribute) -> Any:
    attributes = {} if is_closed(value) else dict(attributes_of(value))
    if node.attr not in attributes:
        names = ", ".join(islice(attributes, MAX_ENTRIES))[:MAX_ENTRY_CHARS]
        remedy = f"it has {names}" if names else "name an item in brackets"
        raise UsageError(f"{ast.unparse(node.value)} has no attribute {node.attr}; {remedy}")
    return attributes[node.attr]


def _item(value: Any, key: Any, node: ast.Subscript) -> Any:
    base = container_type(value)
    if base is dict and dict.__contains__(value, key):  # a defaultdict would add a missing key
        return dict.__getitem__(value, key)
    is_sequence = base not in (None, dict, set, frozenset)
    if is_sequence and type(key) is int and -base.__len__(value) <= key < base.__len__(value):
        return base.__getitem__(value, key)
    raise UsageError(f"{ast.unparse(node.value)} has no item {key!r:.80}; show it to see its first items")
