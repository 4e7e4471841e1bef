"""Checks that an upgrade's new code waits as the old code does, when it runs a task again from its first line.

A snapshot can compare such a task with the live one. An upgrade cannot, because the code differs, so it looks for the
three ways in which the task could continue wrongly: with a deadline that belongs to another wait, with variables that
depend on changes to the state, which the upgrade undoes, or with half of a change made by each version.
"""

from __future__ import annotations

import dis
import math
from collections import defaultdict
from inspect import getattr_static
from typing import Any, NamedTuple

from rayrdma.framework.core.coroutines.comparison import tasks_holding
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop, Timer
from rayrdma.framework.core.coroutines.image import attribute_digests
from rayrdma.framework.core.coroutines.later_uses import (
    assignments_around_waits,
    attributes_of_periodic_loops,
    attributes_used_after_waits,
    code_of_tasks,
)
from rayrdma.model.errors import UsageError

DELAY_TOLERANCE_S = 0.001
"""Delays are differences between readings of the clock, so equal ones may differ slightly."""


def tasks_with_other_timers(old: ReplicatedLoop, new: ReplicatedLoop) -> set[int]:
    """Return the numbers of the tasks in which a timer of the new code has got the deadline of another wait.

    A different delay alone is no such case, unless the code has also gained or lost an ``await``. The running wait then
    keeps its deadline, and the new delay applies from the next one.
    """
    old_timers, numbers = _timers_by_task(old), set()
    for number, timers in _timers_by_task(new).items():
        if number not in old.tasks or number not in new.tasks:
            continue
        has_same_waits = _await_counts(old.tasks[number].coroutine) == _await_counts(new.tasks[number].coroutine)
        for timer in timers.values():
            if (earlier := old_timers[number].get(timer.number)) is None:
                continue
            has_same_delay = math.isclose(earlier.delay, timer.delay, abs_tol=DELAY_TOLERANCE_S)
            if _purpose(earlier) != _purpose(timer) or not (has_same_delay or has_same_waits):
                numbers.add(number)
    return numbers


def _timers_by_task(loop: ReplicatedLoop) -> dict[int, dict[int, Timer]]:
    timers: dict[int, dict[int, Timer]] = defaultdict(dict)
    for number, timer in loop.timers.items():
        timers[timer.owner][number] = timer
    return timers


def _purpose(timer: Any) -> str:
    """Return the name of a timer's callback, which distinguishes a sleep from a timeout."""
    return str(getattr(timer._callback, "__qualname__", ""))


def _await_counts(coroutine: Any) -> list[int]:
    """Return how many places can wait in a suspended coroutine's function, and in each function that it awaits."""
    counts = []
    while (code := getattr(coroutine, "cr_code", None)) is not None:
        counts.append(sum(step.opname == "SEND" for step in dis.get_instructions(code)))
        coroutine = coroutine.cr_await
    return counts


class OldChanges(NamedTuple):
    """What the old code does to the instance if its tasks run again, as `attribute_digests`.

    Attributes:
        before, after: the instance before they run, and when they wait.
        upgraded: the latter, converted to the new version.
        used_later: the names that the old code uses after those waits.
        assigned_above: the names that it assigns only above those waits.
        periodic: its `attributes_of_periodic_loops`.
        code: the `code_of_tasks`.
    """

    before: dict[str, int | None]
    after: dict[str, int | None]
    upgraded: dict[str, int | None]
    used_later: set[str]
    assigned_above: set[str]
    periodic: set[str]
    code: list[Any]


def check_same_changes(actor: Any, loop: ReplicatedLoop, after: dict[str, int | None], old: OldChanges) -> None:
    """Raise UsageError if a task relies on a change before its wait that the two versions do not share.

    Args:
        actor: the upgraded instance, with the new code's changes undone.
        after: its `attribute_digests` before those were undone.
    """
    before = attribute_digests(actor)
    used_later = old.used_later | attributes_used_after_waits(actor, loop)
    periodic = old.periodic & attributes_of_periodic_loops(actor, loop)
    # Equal code may give other values, for example if a dataclass has a new field, but its two halves still match.
    has_same_code = code_of_tasks(actor, loop) == old.code
    # Running an assignment again changes no value, so only the code shows that it has moved below the wait.
    _, assigned_below = assignments_around_waits(actor, loop)
    repeated = (old.assigned_above & assigned_below) - periodic
    for name in sorted(after):
        if name not in before and not (name.startswith("_rayrdma") or hasattr(type(actor), name)):
            has_migrate = isinstance(getattr_static(type(actor), "migrate", None), classmethod)
            hook = "migrate" if has_migrate else "__setstate__"
            raise UsageError(
                f"nothing was upgraded, because the new version creates the attribute {name} before a wait that "
                f"has already begun; give it a default in __init__ and {hook} and do not change it before that wait, "
                "or let the waiting calls and tasks finish, or cancel them"
            )
        new_changes = after[name] != before.get(name)
        old_changes = old.after.get(name) != old.before.get(name)
        # A periodic task may move a change below its sleep, because the old code would repeat it after that sleep too.
        is_next_round = name in periodic and not new_changes and name not in old.used_later
        is_relied_on = (new_changes or old_changes) and name in used_later and not is_next_round
        if old_changes and not new_changes and not is_relied_on:
            # The new code can also repeat the change through a variable, without naming the attribute again.
            is_relied_on = _is_held_by_task(actor, name, loop)
        differs = not has_same_code and after[name] != old.upgraded.get(name)
        if (is_relied_on and differs) or name in repeated:
            raise UsageError(
                f"nothing was upgraded, because the versions differ in what they do to the attribute {name} before a "
                "wait that has already begun; keep the code up to that wait as it is, or let its task finish, or "
                "cancel it"
            )


def _is_held_by_task(actor: Any, name: str, loop: ReplicatedLoop) -> bool:
    """Return whether a task's variables refer to a mutable part of an attribute of the dry run's instance."""
    attributes = vars(actor)
    value = attributes[name]
    attributes[name] = None  # `tasks_holding` ignores whatever the instance still refers to
    try:
        return bool(tasks_holding([value], actor, loop))
    finally:
        attributes[name] = value
