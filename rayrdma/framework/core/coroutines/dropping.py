"""Replays a stored actor even if its frames cannot run here, and then ends all its waiting calls and tasks."""

from __future__ import annotations

import asyncio
import dis
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import CodeType
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import TICK, UPGRADE, Moment
from rayrdma.framework.core.coroutines.endless import is_endless, waits_in_endless_loop
from rayrdma.framework.core.coroutines.event_loop.origins import Origin
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames.code_index import definitions_in
from rayrdma.framework.core.coroutines.frames.stand_ins import StandIn, StandIns
from rayrdma.framework.core.coroutines.image import Image
from rayrdma.framework.core.coroutines.protocol import CallCancelled, Tick
from rayrdma.framework.core.coroutines.restoring import RestoringMachine, check_attributes
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.coroutines.validation import can_restart
from rayrdma.framework.core.serde.awaitables import loading_into
from rayrdma.framework.core.serde.tracebacks import error_text
from rayrdma.framework.core.serde.values import dump
from rayrdma.model.errors import UsageError

REASON = "the actor was restored without its waiting coroutines"
MAX_ROUNDS = 16
"""How often the remaining coroutines are ended. Their cleanup may wait again, or create tasks."""


class LeaderlessMachine(RestoringMachine):
    """A `RestoringMachine` that may have to end coroutines. Their cleanup then lacks a leader, and so cannot run steps.

    Attributes:
        failed_cleanup: how often each cleanup has ended early, and why. Nothing is recorded while this is None.
    """

    failed_cleanup: Counter[str] | None = None

    def run_user_code(self, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        if self.failed_cleanup is None or self.scheduler is None or (task := self.scheduler.loop.current) is None:
            return super().run_user_code(function, args, kwargs)
        try:
            return super().run_user_code(function, args, kwargs)
        except (StopIteration, CallCancelled):
            raise
        except Exception as error:  # the caller of a call is gone, and a restart discards the error of a task
            self.failed_cleanup[f"{self.scheduler.name(task)} raised {' '.join(error_text(error).split()):.300}"] += 1
            raise

    def eviction(self, reason: str, rounds: int = 0, force: bool = False, aborts_latest: bool = False) -> Tick:
        self._record_waits(self.blockers() if rounds == 1 else [])
        return super().eviction(reason, rounds, force, aborts_latest)

    def _record_waits(self, tasks: list[Task]) -> None:
        """Record the cleanups that are about to be cut short, because their tasks have survived a cancellation."""
        for task in tasks:
            if self.failed_cleanup is not None and self.scheduler is not None and task.cancelling():
                self.failed_cleanup[f"{self.scheduler.name(task)} has waited after its cancellation"] += 1


class DroppingMachine(LeaderlessMachine):
    """A `LeaderlessMachine` that loads stand-ins for the frames that it would refuse."""

    _stand_ins: StandIns | None = None

    @property
    def unreplayed(self) -> str:
        """The name of a function that has run since the latest stored state, but cannot run here; empty if none has."""
        return "" if self._stand_ins is None else self._stand_ins.woken

    def install(self, image: Image | None, load_value: Callable[[], Any] | None = None, outbox: bytes = b"") -> None:
        if not self._is_in_command:  # a stored state includes all that the earlier coroutines have done
            self._stand_ins = None
        super().install(image, load_value, outbox)

    def _load_frames(self, image: Image) -> Any:
        with suppress(Exception):
            return super()._load_frames(image)
        # The more code can run, the more commands can be replayed. But any code may use an object that is incomplete.
        with suppress(Exception):
            value, parts = self._load_stand_ins(image, replaces_all=False)
            check_attributes(parts)
            return value
        return self._load_stand_ins(image, replaces_all=True)[0]

    def _load_stand_ins(self, image: Image, replaces_all: bool) -> tuple[Any, list[Any]]:
        self._stand_ins = StandIns(replaces_all)
        with loading_into(self._prepare_loop(image)):
            return self._stand_ins.load(image.state)

    def _try_rebase(self) -> None:
        """Try a routine base, unless there are stand-ins, which cannot be pickled."""
        if self._stand_ins is None:
            return super()._try_rebase()
        return self.tail.postpone()

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        if method == UPGRADE and self._stand_ins is not None and self._stand_ins.frames:
            self._stand_ins.frames[0]()  # an upgrade copies the frames, or runs their code again
        if self.unreplayed:  # the state is already wrong, and only a later stored one can replace it
            return dump(None, "the result")
        return super().call(method, arguments, moment)

    def drop_coroutines(self, moment: Moment) -> list[str]:
        """Cancel all waiting calls and tasks, and take an ordinary base. Periodic tasks start again from it (rule D6).

        Returns:
            What was done, for the operator.
        Raises:
            UsageError: the coroutines do not end, what they hold is unknown, or the state cannot be pickled.
        """
        if (scheduler := self.scheduler) is None:
            return []
        stand_ins, self._stand_ins = self._stand_ins, None
        roots = [family[0] for family in scheduler.roots().values()]
        periodic = {task for task in roots if self._is_periodic(task)}
        actions = Counter(f"{'restarted' if task in periodic else 'dropped'} {scheduler.name(task)}" for task in roots)
        self._end_tasks(scheduler, periodic, moment)
        if stand_ins is not None:
            actions.update(self._release(stand_ins, scheduler))
        # The state's pickle has no waiters, so this also removes those that a stand-in has left in a lock or a queue.
        self.install(self._capture([*scheduler.loop.tasks.values()]))
        return [action if count == 1 else f"{action} ({count} times)" for action, count in actions.items()]

    def _is_periodic(self, task: Task) -> bool:
        if not (isinstance(task.origin, Origin) and can_restart(self.value, task)):
            return False
        coroutine: object = task.coroutine
        if not isinstance(coroutine, StandIn):
            return coroutine is None or is_endless(coroutine)  # without a coroutine, it waits for its restart already
        # The stored position belongs to other bytecode, so every wait of the function must be in an endless loop.
        waits = [
            waits_in_endless_loop(code, step.offset)
            for code in self._loaded_code(coroutine)
            for step in dis.get_instructions(code)
            if step.opname == "SEND"
        ]
        return bool(waits) and all(waits)

    def _loaded_code(self, frame: StandIn) -> list[CodeType]:
        """Return this process's code for the function of a stand-in; empty if it has none."""
        owners: list[Any] = [type(self.value), frame.module]
        return [code for each in owners if each for code in definitions_in(each) if code.co_qualname == frame.name]

    def _end_tasks(self, scheduler: Scheduler, periodic: set[Task], moment: Moment) -> None:
        for number in range(MAX_ROUNDS):
            # Children are cancelled at once too. One could otherwise get a lock that was just released, and continue.
            tasks = [task for task in scheduler.loop.tasks.values() if task not in periodic or task.gate is None]
            if not tasks:
                return
            self._record_waits(tasks if number == 1 else [])
            for task in tasks if number else ():
                # A gather ends only through its callbacks, which may be stand-ins.
                if not isinstance(awaited := task._fut_waiter, Task | None):  # type: ignore[attr-defined]
                    asyncio.Future.cancel(awaited)
            restart = [task.number for task in tasks if task in periodic]
            abort = [task.number for task in tasks if task not in periodic]
            tick = Tick(abort=abort, restart=restart, force=number > 0, reason=REASON)
            # The names of calls and messages derive from the seed, so each tick needs its own.
            self.call(TICK, tick.arguments, replace(moment, seed=moment.seed + (number + 1 << 48)))
        raise UsageError("its coroutines keep creating tasks while they are cancelled")

    def _release(self, stand_ins: StandIns, scheduler: Scheduler) -> Iterator[str]:
        """Do for locks, queues and barriers what the cleanup of the frames would have done, and yield each action."""
        for lock in stand_ins.held:
            # A coroutine does not hold a condition while it waits for it.
            if isinstance(lock, asyncio.Semaphore) or lock.locked():
                lock.release()
                yield f"released a {type(lock).__name__}"
        functions = {frame.name: frame for frame in stand_ins.frames if not _is_of_asyncio(frame)}
        users = {
            name: code.co_qualname
            for frame in functions.values()
            for code in self._loaded_code(frame)
            for name in code.co_names
        }
        for part in stand_ins.primitives:
            if "release" in users and _may_be_held(part) and part not in scheduler.loop.semaphores.values():
                raise UsageError(f"{users['release']} calls release(), and may hold a {type(part).__name__}")
            private: Any = part
            if isinstance(part, asyncio.Queue) and "task_done" in users:
                for _ in range(private._unfinished_tasks - part.qsize()):
                    part.task_done()
                    yield f"called task_done() for an item that {users['task_done']} had taken"
            if isinstance(part, asyncio.Barrier):
                private._count = 0


def _is_of_asyncio(frame: StandIn) -> bool:
    return frame.module is not None and frame.module.__name__.startswith("asyncio.")


def _may_be_held(part: Any) -> bool:
    if isinstance(part, asyncio.Semaphore):  # only a bounded one knows its initial value
        return bool(part._value != getattr(part, "_bound_value", None))
    return isinstance(part, asyncio.Lock) and part.locked()
