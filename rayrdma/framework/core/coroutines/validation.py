"""Checks a base against the live actor, and finds the calls and tasks that block it (rule W3 in `machine`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, Protocol, TypeVar

from msgspec.structs import replace

from rayrdma.framework.core.coroutines.comparison import Fingerprint, fingerprint
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.origins import Origin, TheActor
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.image import Image, parked, with_origins
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.state import portable_pieces
from rayrdma.framework.core.serde.values import find_lost_part
from rayrdma.model.errors import UsageError

MAX_SUSPECTED_METHODS = 8
"""Up to this many methods are run again one by one, to find the one whose waiting changes the state."""
T = TypeVar("T")


class InspectCopy(Protocol):
    """Restores a base, and returns what a function makes of the copy's instance and event loop."""

    def __call__(self, base: Image, function: Callable[[Any, ReplicatedLoop], T]) -> T: ...


class Rejection(NamedTuple):
    """The roots that prevent a base, and the tasks that are known to differ in its copy, with their latest steps."""

    roots: list[Task]
    differing: Sequence[tuple[int, int]] = ()


def still_differs(differing: Sequence[tuple[int, int]], loop: ReplicatedLoop) -> bool:
    """Return whether one of `Rejection.differing` still waits where it did, so that another validation is futile."""
    return any(number in loop.tasks and loop.tasks[number].last_step == step for number, step in differing)


def validate(
    base: Image, value: Any, scheduler: Scheduler, inspect: InspectCopy, undoes_changes: bool
) -> Image | Rejection:
    """Return the variant of a base from which a copy equals the live actor, or else the roots that prevent that.

    Args:
        undoes_changes: the value of `LoopRecord.undoes_changes` to try first.
    Raises:
        UsageError: the loop has only callbacks left, which end by themselves.
    """
    live, differing = fingerprint(value, scheduler.loop), []
    for undoes in undoes_changes, not undoes_changes:
        candidate = replace(base, loop=replace(base.loop, undoes_changes=undoes))
        if live.matches(copy := _fingerprint_of(candidate, inspect)):
            return candidate
        differing.append(live.differing_tasks(copy))
    if not (families := scheduler.roots().values()):
        raise UsageError(f"the event loop of {type(value).__name__} is still running callbacks; try again")
    numbers, roots = min(differing, key=len), [family[0] for family in families]
    blamed = [family[0] for family in families if any(task.number in numbers for task in family)]
    steps = [(number, scheduler.loop.tasks[number].last_step) for number in numbers]
    return Rejection(blamed or _changing_the_state(base, value, roots, inspect) or roots, steps)


def _fingerprint_of(base: Image, inspect: InspectCopy) -> Fingerprint:
    try:
        return inspect(base, fingerprint)
    except Exception:  # the state does not load, which the snapshot of an idle actor reports by name
        return Fingerprint(None, {})


def _changing_the_state(base: Image, value: Any, roots: Sequence[Task], inspect: InspectCopy) -> list[Task]:
    """Return the roots whose method, if it is run again, changes the state in a way that cannot be undone."""
    if not 1 < len(labels := [*dict.fromkeys(task.label for task in roots)]) <= MAX_SUSPECTED_METHODS:
        return []
    expected, blamed = digest(value), set()
    for label in labels:
        own = [root if root.label == label else parked(root) for root in base.loop.roots]
        alone = replace(base, loop=replace(base.loop, roots=own, undoes_changes=True))
        if inspect(alone, lambda copy, _: digest(copy)) != expected:
            blamed.add(label)
    return [task for task in roots if task.label in blamed]


def can_restart(value: Any, task: Task) -> bool:
    """Return whether a root of the actor ``value`` can be stored with what it needs to start again."""
    if not isinstance(task.origin, Origin):
        return task.origin is not None
    try:
        portable_pieces(with_origins(value, [task])(None))
    except Exception:
        return False
    return not lost_argument(value, [task])


def lost_argument(value: Any, tasks: Iterable[Task]) -> str:
    """Return what a copy of the arguments of background tasks would lack, with the remedy; empty if it is complete."""
    origins = [task.origin.substituted(value, TheActor) for task in tasks if isinstance(task.origin, Origin)]
    return find_lost_part(origins) if origins else ""
