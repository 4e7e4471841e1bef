"""An O(n log n) linearizability check for registers that are never given the same value twice.

If all written values are distinct, a value that an operation observed identifies the operation that wrote it (Gibbons
and Korach, Testing shared memories, 1997). The history then splits into *blocks*. A block is a write, the reads of its
value, a compare-and-swap that replaced this value, the reads of the new value, and so on. No other operation can be
linearized inside a block.

Block A must precede block B if an operation of A responded before an operation of B was invoked. The blocks can be
ordered unless two of them must each precede the other. The cost does not depend on the number of clients.

Time is measured in line numbers of the history file.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any

import msgspec

from .history import OK, HistoryOperation
from .specifications import COMPARE_AND_SET, COMPARE_AND_SWAP, READ, WRITE

NOTHING = object()
NEVER = float("inf")


class Step(msgspec.Struct, frozen=True, gc=False):
    """An operation that takes effect between the lines ``invoked`` and ``ends``.

    Attributes:
        ends: the line of the response. Infinite if the outcome is unknown; the operation may then never take effect.
        finds: the value that the register must hold beforehand, or NOTHING if any value will do.
        leaves: the value that the operation stores, or NOTHING if it does not change the register.
    """

    invoked: int
    ends: float
    finds: Any = NOTHING
    leaves: Any = NOTHING


def steps(initial: Any, operations: Iterable[HistoryOperation]) -> list[Step] | None:
    """Convert operations that did not fail into steps, or return None if this module cannot check them.

    It cannot check a history with a repeated value, a refused compare-and-set, or an operation other than a register's.
    """
    found, left = [], {initial}
    for each in operations:
        known, span = each.outcome is OK, (each.invoked, each.ends)
        if each.operation == READ:
            if known:
                found.append(Step(*span, finds=each.response))
            continue
        if each.operation == WRITE and (not known or each.response is None):
            step = Step(*span, leaves=each.argument)
        elif each.operation in (COMPARE_AND_SWAP, COMPARE_AND_SET):
            expected, new = each.argument
            swaps = each.operation == COMPARE_AND_SWAP
            if not known or each.response == (expected if swaps else True):
                step = Step(*span, expected, NOTHING if new == expected else new)
            elif swaps:
                step = Step(*span, finds=each.response)
            else:
                return None
        else:
            return None
        found.append(step)
        if step.leaves is not NOTHING:
            if step.leaves in left:
                return None
            left.add(step.leaves)
    return found


def counterexample(initial: Any, all_steps: Sequence[Step]) -> tuple[int, list[Any]] | None:
    """Find the first response that cannot be linearized, or return None if the steps are linearizable.

    Returns:
        The line of that response, and the values that a read in that operation's place could have returned.
    """
    lines = sorted(int(step.ends) for step in all_steps if step.ends != NEVER)
    if not lines or is_linearizable_until(initial, all_steps, lines[-1]):
        return None
    line = lines[bisect_left(lines, True, key=lambda until: not is_linearizable_until(initial, all_steps, until))]
    due = next(step for step in all_steps if step.ends == line)
    others = [step for step in all_steps if step is not due and step.invoked < line]
    writers = [Step(0, 0, leaves=initial), *(step for step in others if step.leaves is not NOTHING)]
    overwritten = max(step.invoked for step in writers if step.ends < due.invoked)
    candidates = [step.leaves for step in writers if step.ends >= overwritten]
    reads = ((value, Step(due.invoked, line, finds=value)) for value in candidates)
    return line, [value for value, read in reads if is_linearizable_until(initial, [*others, read], line)]


def is_linearizable_until(initial: Any, all_steps: Iterable[Step], until: int) -> bool:
    """Return whether the history is linearizable up to and including line ``until``."""
    begun = [step for step in all_steps if step.invoked < until]
    writers = {step.leaves: step for step in begun if step.leaves is not NOTHING}
    effective = [step for step in begun if step.ends <= until]
    written = {step.leaves for step in effective}
    finders: dict[Any, list[Step]] = {}
    swaps: dict[Any, Step] = {}
    # The list grows during the loop: a pending step must have taken effect if another step observed its value.
    for step in effective:
        if step.finds is not NOTHING and step.finds != initial and step.finds not in written:
            if step.finds not in writers:
                return False
            written.add(step.finds)
            effective.append(writers[step.finds])
        if step.leaves is NOTHING:
            finders.setdefault(step.finds, []).append(step)
        elif step.finds is not NOTHING and swaps.setdefault(step.finds, step) is not step:
            return False
    zones = []
    linked = 0
    for writer in (Step(0, 0, leaves=initial), *(step for step in effective if step.finds is NOTHING)):
        first, last = NEVER, 0
        link: Step | None = writer
        while link is not None:
            linked += 1
            for group in ([link], finders.get(link.leaves, [])):
                soonest = min((step.ends for step in group), default=NEVER)
                if soonest < last:
                    return False
                first, last = min(first, soonest), max(last, *(step.invoked for step in group), 0)
            link = swaps.get(link.leaves)
        zones.append((first, last))
    # Swaps outside every block form a cycle: each observed a value that only another one of them stored.
    every_swap_in_a_block = linked == len(zones) + len(swaps)
    return every_swap_in_a_block and _blocks_can_be_ordered(zones)


def _blocks_can_be_ordered(zones: list[tuple[float, int]]) -> bool:
    """Return whether the blocks can be ordered, given each block's (first response, last invocation).

    If the first response precedes the last invocation, the block must span the interval between them. Otherwise it can
    be placed at any instant between the two. So no two spanning blocks may overlap, and no other block's interval may
    lie inside a spanning block.
    """
    spanning = sorted(zone for zone in zones if zone[0] < zone[1])
    if any(last > first for (_, last), (first, _) in pairwise(spanning)):
        return False
    for first, last in zones:
        if first >= last:
            before = bisect_left(spanning, (last,)) - 1
            if before >= 0 and first < spanning[before][1]:
                return False
    return True
