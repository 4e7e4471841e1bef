"""The upgrade that lets waiting coroutines finish, instead of running them again in the new code.

Rules:
    D4  A function that has started finishes with its own code. Whatever it calls afterwards is new, and so are its
        globals. The command has a `CarryOver` if it takes this form. The user must agree if a waiting function was
        edited, because work that has moved between that function and its helpers cannot be detected.
    D5  The upgrade is refused if it removes a name that waiting code uses or breaks its signature, if its migration
        changes an existing attribute, or if it edits an endless function whose task the user does not restart.

Only a dry run checks D5, because an upgrade that is in the log must never fail.
"""

from __future__ import annotations

from asyncio import Timeout
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from types import CoroutineType, MethodType
from typing import Any, NamedTuple

from rayrdma.framework.core.carry_over.class_version import ClassVersion
from rayrdma.framework.core.carry_over.frozen_actor import FrozenActor
from rayrdma.framework.core.carry_over.migration import (
    changed_attribute,
    class_pairs,
    find_lost_class,
    may_convert,
    migrate_in_place,
)
from rayrdma.framework.core.carry_over.older_code import frames_in
from rayrdma.framework.core.carry_over.requirements import Requirements
from rayrdma.framework.core.carry_over.successors import Removed
from rayrdma.framework.core.coroutines.endless import never_returns
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.origins import Origin
from rayrdma.framework.core.coroutines.event_loop.tasks import Task, close_coroutine
from rayrdma.framework.core.coroutines.frames import layout
from rayrdma.framework.core.coroutines.frames.capture import find_obstacles
from rayrdma.framework.core.coroutines.rounds import is_between_rounds
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.serde.awaitables import loading_into
from rayrdma.framework.core.serde.conversion import uses_migrate
from rayrdma.framework.core.serde.fitting import ClassChanges
from rayrdma.framework.core.serde.linked import fill_links
from rayrdma.model.errors import UsageError


class CarryOver(NamedTuple):
    """The keyword arguments of an ``UPGRADE`` command of this form.

    Attributes:
        replaces: the name of the running version, by which the status lists the code that remains of it.
        let_finish: whether the user agrees that edited functions finish with their old code.
        restart: the labels of the tasks that start again from their first lines if they would run older code.
        between_rounds: whether to raise `MidRound` unless each of those tasks is between two rounds of its loop.
    """

    replaces: str
    let_finish: bool = False
    restart: Sequence[str] = ()
    between_rounds: bool = False


class MidRound(UsageError):
    """Restarting a task now would drop the job that it works on, so `Handle.upgrade` tries again."""


class CannotRunAgain(UsageError):
    """An upgrade without a `CarryOver` was refused while coroutines wait, so `Handle.upgrade` tries it with one."""


class Conversion:
    """Copies an actor with its coroutines into a new version. Each method returns with that version loaded.

    Args:
        load_old, load_new: switch this process to a version, and return its class.
        loop: receives the copy's tasks.
        fits: as in `SerializedInstance`.
    Attributes:
        value: the copy's instance.
        restarted: the live tasks whose copies must be restarted.
    Raises:
        UsageError: a coroutine cannot be copied, or holds something that the new version lacks.
    """

    def __init__(
        self,
        value: Any,
        scheduler: Scheduler,
        options: CarryOver,
        load_old: Callable[[], type],
        load_new: Callable[[], type],
        loop: ReplicatedLoop,
        fits: bool,
    ) -> None:
        self._fits = fits
        self._live = value
        self._scheduler = scheduler
        self._options = options
        self._load_old = load_old
        self._load_new = load_new
        self._loop = loop
        self._frozen = self._freeze(value, uses_migrate(value, load_new()))
        self._new = ClassVersion(load_new())
        try:
            self._copy = self._frozen.thaw(self._new, loop)
        except Removed as name:
            raise _refusal(
                f"the new version lacks {name}, which the state or waiting code holds; keep it, if only as an alias, "
                "until it is no longer in use"
            ) from None
        if self._copy.withheld:
            migrate_in_place(self._copy, value)
        self.value = self._copy.value
        changes = ClassChanges(class_pairs(self._frozen.parts, self._copy) if fits else (), keeps_old_code=True)
        self._misfit = changes.find_misfit(self._copy.parts)
        with loading_into(loop):
            changes.fill(self._copy.parts)
        self._waiting_code = {*self._frozen.frames.values()}
        self.restarted = [*filter(self._is_restarted, scheduler.loop.tasks.values())]

    def _is_restarted(self, task: Task) -> bool:
        if task.label not in self._options.restart or task.cancelling():  # a cancelled task must stay so
            return False
        # An edited helper that will return is no reason to interrupt the task's current round.
        own = (each for each in frames_in(task.coroutine) if each.__name__ == task.label)
        running = map(self._frozen.frames.get, (*own, *self._endless_frames(task)))
        return any(carried is not None and carried.is_older_than(self._new) for carried in running)

    def _endless_frames(self, task: Task) -> Iterator[Any]:
        """Yield the coroutines of a task that would run forever. A generator ends with the loop that reads it."""
        coroutine: Any = task.coroutine
        while type(coroutine) is CoroutineType and not task.cancelling():
            code = coroutine.cr_code
            frame = layout.read_frame(coroutine)
            # A nested function, such as a heartbeat, is a part of the waiting function that encloses it.
            enclosing = (code in carried.code.co_consts for carried in self._waiting_code)
            if never_returns(code, frame.instruction) and not any(enclosing):
                yield coroutine
            if any(map(_is_timeout, frame.slots)):  # that ends whatever this coroutine awaits
                return
            coroutine = coroutine.cr_await

    def _freeze(self, value: Any, migrates: bool) -> FrozenActor:
        if not layout.is_supported():
            raise _refusal("this Python cannot copy waiting coroutines; let them finish, or omit let_finish")
        self._load_old()
        loop = self._scheduler.loop
        try:
            return FrozenActor(value, loop, ClassVersion(type(value)), self._options.replaces, migrates, self._fits)
        except Exception:
            for number, obstacle in find_obstacles(value, loop).items():
                name = self._scheduler.name(loop.tasks[number])
                raise _refusal(f"{name} must finish or be cancelled first: {obstacle}") from None
            raise

    def check(self) -> None:
        """Raise UsageError if the coroutines would not continue correctly, or the user has yet to agree."""
        cancelled = {owner for task in self.restarted for owner in frames_in(task.coroutine)}
        problem = (
            self._find_changed_state()
            or self._find_broken_use(cancelled)
            or next(filter(None, map(self._why_not_restartable, self.restarted)), "")
            or self._find_unconfirmed_edit(cancelled)
        )
        if problem:
            raise _refusal(problem)
        for task in self.restarted if self._options.between_rounds else ():
            if not is_between_rounds(task.coroutine, self._kept_by_restart(task)):
                raise MidRound(
                    f"nothing was upgraded, because {self._scheduler.name(task)} seems to be in the middle of a round, "
                    "whose work a restart would drop; try again later, or pass interrupt=True if it has nothing to lose"
                )

    def _kept_by_restart(self, task: Task) -> set[int]:
        """Return the ids of the actor's attributes, and of the arguments with which a task starts again."""
        origin = task.origin
        arguments = (*origin.args, *origin.kwargs.values()) if isinstance(origin, Origin) else ()
        return {*map(id, arguments), *map(id, getattr(self._live, "__dict__", {}).values())}

    def _find_changed_state(self) -> str:
        if misfit := find_lost_class(self._frozen.parts, self._copy, self._frozen.old, self._new) or self._misfit:
            return misfit
        if not may_convert(self._copy, self._new):
            return ""
        # The old version's copy is the measure, because any copy may differ from the live state, as by an empty cache.
        self._load_old()
        before = self._frozen.thaw(self._frozen.old, ReplicatedLoop())
        fill_links([(before.value, state) for state in before.withheld])
        name = changed_attribute(before, self._copy, self._frozen.old)
        self._load_new()
        return name and (
            f"migrate or __setstate__ changes or replaces {name}, on which waiting code may rely; keep that value and "
            "derive the converted one from it in a property, or let the waiting calls and tasks finish first"
        )

    def _find_broken_use(self, cancelled: set[Any]) -> str:
        self._load_old()
        requirements = Requirements(self._frozen, cancelled)
        self._load_new()
        return requirements.find_problem(self._new, self._copy)

    def _why_not_restartable(self, task: Task) -> str:
        origin = self._loop.tasks[task.number].origin
        name = self._scheduler.name(task)
        if origin is None or (isinstance(origin, Origin) and origin.has_nested_function):
            return f"{name} has no named function to restart; cancel it, and start it again after the upgrade"
        try:
            close_coroutine(copy(origin).start())
        except Exception as error:
            return f"the new version cannot start {name} ({error}); keep its name and its signature"
        return ""

    def _find_unconfirmed_edit(self, cancelled: set[Any]) -> str:
        frames = self._frozen.frames
        edited_code = {carried for carried in self._waiting_code if carried.is_edited_by(self._new)}
        edited = {owner for owner, carried in frames.items() if carried in edited_code} - cancelled
        endless = set()
        labels = set()
        for task in self._scheduler.loop.tasks.values() if edited else ():
            if found := edited.intersection(self._endless_frames(task)):
                endless |= found
                labels.add(task.label)
                edited.difference_update(frames_in(task.coroutine))
        problems = []
        if labels:
            restart = sorted({*labels, *(task.label for task in self.restarted)})
            problems.append(
                f"it edits {_names(endless)}, which waits in an endless loop and would never run the new code; pass "
                f"restart={restart} to cancel that task and start it again, repeating what precedes the loop"
            )
        if edited and not self._options.let_finish:
            problems.append(
                f"it edits {_names(edited)}, in which calls or tasks are waiting; pass let_finish=True to let those "
                "finish with their old code, which will call the new helpers"
            )
        return ". Also, ".join(problems)


def _is_timeout(slot: Any) -> bool:
    """Return whether a slot of a frame is what ``async with asyncio.timeout(...)`` keeps there."""
    return type(slot.__self__ if type(slot) is MethodType else slot) is Timeout


def _names(frames: Iterable[Any]) -> str:
    return ", ".join(sorted({layout.code_of(owner).co_qualname for owner in frames}))


def _refusal(reason: str) -> UsageError:
    return UsageError(f"nothing was upgraded, because {reason}")
