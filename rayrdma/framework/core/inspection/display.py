"""Orders calls, and formats them and users' text, in the same way for the commands and the status page."""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable

from rayrdma.framework.core.inspection.records import CANCELLING, FAILED, WAITING, CallInfo

_RANKS = {FAILED: 0, CANCELLING: 1, WAITING: 2}
JOINERS_AND_MARKS = "\u200c\u200d\u200e\u200f\u061c"
"""Invisible characters that Persian, Indic scripts and emoji need. Unlike overrides, they cannot reverse a word."""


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


def printable(text: str, keep: str = "") -> str:
    """Return a text with its control characters and lone surrogates escaped, except those in ``keep``.

    A user's text then cannot drive a terminal, or hide a part of itself.
    """
    if text.isprintable():
        return text
    keep += JOINERS_AND_MARKS
    return "".join(
        # Python counts only ASCII's space as printable, but Japanese has its own.
        each if each.isprintable() or each in keep or unicodedata.category(each) == "Zs" else repr(each)[1:-1]
        for each in text
    )


def without_colours(text: str) -> str:
    """Remove the colour that Ray gives to a task's name in its error."""
    return text.replace("\x1b[36m", "").replace("\x1b[39m", "")
