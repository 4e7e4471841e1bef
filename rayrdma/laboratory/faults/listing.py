"""Lists of parties and faults that stay short in a run of any size."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import groupby

MAX_FULL_LIST = 16
"""A list with more items than this is shortened."""
SHORT_LIST = 6
_PARTIES = re.compile(r"[pm]\d+(?:,[pm]\d+)*")
_SINGLE_PARTY_FAULT = re.compile(r"([pm]\d+)([@:*].*)")


def list_briefly(items: Sequence[str], separator: str = ", ") -> str:
    """Join the items, or else the first few and the number of the others."""
    if len(items) <= MAX_FULL_LIST:
        return separator.join(items)
    return f"{separator.join(items[:SHORT_LIST])} and {len(items) - SHORT_LIST:,} more"


def list_parties(parties: Sequence[str], separator: str = ", ") -> str:
    """Join names such as "p0" and "m2", or else count them, as in ``500 processes (p0-p249, p500-p749)``."""
    kinds = {
        plural: [int(name[1:]) for name in parties if name[0] == plural[0]] for plural in ("processes", "memories")
    }
    if max(map(len, kinds.values())) <= MAX_FULL_LIST:
        return separator.join(parties)
    return " and ".join(_count(numbers, plural) for plural, numbers in kinds.items() if numbers)


def _count(numbers: list[int], plural: str) -> str:
    ranges = []
    for _, run in groupby(enumerate(sorted(numbers)), lambda each: each[1] - each[0]):
        first, *others = (f"{plural[0]}{number}" for _, number in run)
        ranges.append(f"{first}-{others[-1]}" if others else first)
    if len(numbers) == 1:
        return ranges[0]
    return f"{len(numbers):,} {plural} ({', '.join(ranges[:SHORT_LIST])}{', ...' * (len(ranges) > SHORT_LIST)})"


def list_faults(faults: Sequence[str], separator: str = ", ") -> str:
    """Join the texts of faults. Among many, merge those that differ only in their party."""
    parties: dict[str, list[str]] = {}
    others = []
    for fault in faults:
        if len(faults) > MAX_FULL_LIST and (match := _SINGLE_PARTY_FAULT.fullmatch(fault)):
            parties.setdefault(match[2], []).append(match[1])
        else:
            others.append(_PARTIES.sub(lambda side: list_parties(side[0].split(","), ","), fault))
    return list_briefly([*(list_parties(names, ",") + what for what, names in parties.items()), *others], separator)
