"""Formats a trace's values and operations as text that is short enough for a diagram."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from rayrdma.framework.core.consensus.entries import (
    Batch,
    Chunk,
    Command,
    CommandPart,
    Configure,
    Entry,
    MemorySet,
    Open,
    SnapshotHeader,
    read_batch,
)
from rayrdma.framework.core.consensus.serving import ClientRequest, Redirect, Response
from rayrdma.framework.core.consensus.sessions import Opened
from rayrdma.model.operations import (
    CHANGE_PERMISSION,
    COMPARE_AND_SWAP,
    OPERATION_NAMES,
    READ_RANGE,
    READ_REGION,
    WRITE_RANGE,
    Kind,
)
from rayrdma.model.outcomes import Outcome
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Record
from rayrdma.model.signatures import Signed

MAX_SHOWN_BYTES = 6
MAX_SHOWN_DEPTH = 8
"""The maximum nesting depth that is formatted. A Byzantine process can nest a value arbitrarily deep."""


def format_trace_value(value: Any, limit: int = 400, levels: int = MAX_SHOWN_DEPTH) -> str:
    """Format a value for display, without control characters, and truncate it to ``limit`` characters."""
    return shorten(_format_value(value, levels, limit), limit)


def _format_value(value: Any, levels: int, limit: int) -> str:
    """Format a value. Only the first ``limit`` characters are accurate, so the caller must truncate the result."""
    if value is None:
        return "-"
    if isinstance(value, Outcome):
        return value.value
    if isinstance(value, Permission):
        return f"{format_parties(f'p{writer}' for writer in sorted(value.writers)) or 'nobody'} may write"
    if isinstance(value, bytes):
        return f"0x{value[:MAX_SHOWN_BYTES].hex()}{'...' if len(value) > MAX_SHOWN_BYTES else ''}"
    if isinstance(value, Record | tuple | list) and levels == 0:
        return "..."
    if isinstance(value, Signed):
        return f"{_format_value(value.value, levels - 1, limit)} signed by p{value.signer}"
    if isinstance(value, Record):
        if (text := format_log_record(value)) is not None:
            return text
        name = type(value).__name__
        return f"{name}({_format_items(msgspec.structs.astuple(value), levels - 1, limit - len(name))})"
    if isinstance(value, tuple | list):
        return f"[{_format_items(value, levels - 1, limit)}]"
    return repr(value)


def _format_items(parts: Iterable[Any], levels: int, limit: int) -> str:
    """Format items until ``limit`` characters are used. Values can be huge: a proof contains all earlier proofs."""
    texts = []
    for part in parts:
        texts.append(_format_value(part, levels, limit))
        limit -= len(texts[-1]) + 2
        if limit < -2:
            break
    return ", ".join(texts)


def shorten(text: str, limit: int) -> str:
    """Truncate ``text`` to ``limit`` characters, ending in an ellipsis if it was cut."""
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def format_parties(parties: Iterable[str]) -> str:
    """Join names into an English list, such as ``m0, m1 and m2``."""
    listed = list(parties)
    return " and ".join(filter(None, (", ".join(listed[:-1]), *listed[-1:])))


def format_target(operation: Kind, region: str, register: int) -> str:
    """Format an operation's target: a register (``slots[2]``), a region (``slots``) or a range (``slots[2...]``)."""
    if operation in (READ_REGION, CHANGE_PERMISSION):
        return region
    return f"{region}[{register}{'...' if operation in (READ_RANGE, WRITE_RANGE) else ''}]"


def operation_labels(operation: Kind, region: str, register: int, argument: Any) -> list[str]:
    """Return alternative labels for an operation, from the longest to the shortest."""
    name = OPERATION_NAMES[operation]
    place = f"{name} {format_target(operation, region, register)}"
    if operation is CHANGE_PERMISSION:
        return [f"{name} of {region}: {format_trace_value(argument, 40)}", f"{name} of {region}", name]
    if isinstance(argument, Entry):
        return [f"{name} {format_trace_value(argument, 40)}", f"{name} slot {argument.index}", name]
    if operation is READ_RANGE:
        return [f"{place}: {argument} registers", place, name]
    if operation is COMPARE_AND_SWAP:
        return [f"{place} {format_trace_value(argument[0], 16)} → {format_trace_value(argument[1], 16)}", place, name]
    return [f"{place}: {format_trace_value(argument, 40)}", place, name] if argument is not None else [place, name]


def format_log_record(value: Any) -> str | None:
    """Format one of the replicated log's own record types. Return None for any other value."""
    match value:
        case Entry():
            text = format_log_record(read_batch(value.batch))
            return f"slot {value.index}: {text} (number {value.number}, commit {value.commit})"
        case Batch():
            return "; ".join(format_log_record(request) or "" for request in value.requests) or "nothing"
        case Command():
            return f"{value.method} {format_payload(value.arguments)}"
        case CommandPart():
            return f"part {value.index + 1} of {value.parts} of a command"
        case Open():
            return "open a session"
        case Configure():
            return f"move to {format_memories(value.memories)}"
        case ClientRequest():
            return f"request {value.number}: {format_log_record(value.request) or 'read'}"
        case Response():
            response = value.answer
            text = (
                format_payload(response)
                if isinstance(response, bytes)
                else format_log_record(response) or type(response).__name__
            )
            return f"answer {value.number}: {text}"
        case Redirect():
            return f"ask {value.number} again"
        case Opened():
            return f"session {value.session}"
        case MemorySet():
            return f"{format_memories(value.memories)} after slot {value.base}"
        case SnapshotHeader():
            return f"snapshot up to slot {value.slot}"
        case Chunk():
            return f"a part of the snapshot up to slot {value.slot}"
    return None


def format_payload(data: bytes) -> str:
    """Format a command's arguments or result: as a string if the bytes are printable, otherwise as their length."""
    text = data.decode("ascii", "replace")
    return repr(text) if text.isprintable() else f"{len(data)} bytes"


def format_memories(memories: Sequence[int]) -> str:
    """Format memory numbers as ``m3, m4, m5``."""
    return ", ".join(f"m{memory}" for memory in memories)
