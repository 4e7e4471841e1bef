"""Orders and formats calls in the same way for ``rayrdma calls`` and ``rayrdma ui``."""

from __future__ import annotations

from collections.abc import Iterable

from rayrdma.replication.inspection.records import CANCELLING, FAILED, WAITING, CallInfo

_RANKS = {FAILED: 0, CANCELLING: 1, WAITING: 2}


def group_calls(oldest_first: Iterable[CallInfo]) -> list[list[CallInfo]]:
    """Group the calls that have the same state, function, line and code version.

    Failures come first, then waits, then results. Among each, the smallest group comes first, because it often has the
    stuck call. A group starts with its oldest wait, or with its newest result.
    """
    groups: dict[tuple[str, ...], list[CallInfo]] = {}
    for call in oldest_first:
        groups.setdefault((call.state, call.function, call.location, call.version), []).append(call)
    ordered = sorted(groups.values(), key=lambda group: (_RANKS.get(group[0].state, len(_RANKS)), len(group)))
    return [group if group[0].ended is None else group[::-1] for group in ordered]


def format_duration(seconds: float) -> str:
    """Return a rounded duration, such as ``3 min``."""
    for unit, size in ("d", 86_400), ("h", 3_600), ("min", 60):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{max(0, seconds):.0f} s"


def without_colours(text: str) -> str:
    """Remove the colour that Ray gives to a task's name in its error."""
    return text.replace("\x1b[36m", "").replace("\x1b[39m", "")
