"""Finds and ends the threads that outlive a constructor or a call, and can reach the actor's state.

Such a thread would change one replica outside the log, or act on a copy that has been discarded.
"""

from __future__ import annotations

import ctypes
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import thread as pools
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from enum import Enum
from functools import cache, partial, wraps
from gc import get_referents
from itertools import chain, islice
from logging import Logger
from threading import Thread
from traceback import walk_stack
from types import FrameType, FunctionType, ModuleType
from typing import Any
from weakref import WeakSet

from rayrdma.framework.core.serde.values import MSGPACK_TYPES
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.core.state_machine.events import Hook, get_hook
from rayrdma.framework.core.state_machine.execution import Execution, StrayThreads
from rayrdma.framework.outside.context import IN_METHODS_THREAD

MAX_DEPTH = 8
"""How many references are followed from a thread, and from the instance, in search of a common object."""
MAX_SEARCHED_PARTS = 10_000
GRACE_POLLS, GRACE_POLL_S = 20, 0.005
"""How long a thread has to let go of the state. A pool's worker does so just after it has delivered its result."""
_NOT_STATE = (*MSGPACK_TYPES, type, ModuleType, FrameType, Logger, Enum, Context, ActorMachine, Execution)
"""The search ends at these. The last three lead from every method's thread to its actor."""
_THREAD_TYPES = (Thread,)  # a simulation substitutes the module's attribute, but not the items of a tuple
_OF_CONSTRUCTOR: ContextVar[list[Thread]] = ContextVar("the threads that the running constructor has started")
_SUBMITTED: WeakSet[Any] = WeakSet()
"""The work that methods have given to executors. While a queue hands it to an idle thread, nothing else leads to it."""


@cache
def install_thread_guard() -> None:
    """Patch `Thread.start` for good, to record the threads of actors. A method's thread can never call Ray.

    The leader's hook follows those threads, and the work for an executor, whose threads may be older than the call.
    """
    (cls,) = _THREAD_TYPES
    start, init_work = cls.start, pools._WorkItem.__init__

    @wraps(start)
    def recorded(thread: Thread) -> None:
        if (hook := get_hook()) is not None:
            is_worker = getattr(thread, "_target", None) is pools._worker
            (_follow_initializer if is_worker else _follow)(thread, hook)
        if (machine := current_context(None)) is not None:
            context = copy_context()
            context.run(IN_METHODS_THREAD.set, True)
            thread.run = partial(context.run, thread.run)  # type: ignore[method-assign]
            execution = machine.execution
            execution.threads = [*_running(execution.threads), thread]
            execution.has_started_thread = True
        _OF_CONSTRUCTOR.get([]).append(thread)
        start(thread)

    @wraps(init_work)
    def followed(work: Any, *args: Any, **kwargs: Any) -> None:
        init_work(work, *args, **kwargs)
        if (hook := get_hook()) is not None:
            _follow(work, hook)
        if current_context(None) is not None:
            _SUBMITTED.add(work)

    cls.start = recorded  # type: ignore[assignment, method-assign]
    pools._WorkItem.__init__ = followed  # type: ignore[assignment, method-assign]


def _follow(work: Any, hook: Hook) -> None:
    """Let a hook follow the ``run`` method of a thread or of an executor's item."""
    run = hook.for_thread(work.run)

    def run_once(*args: Any) -> None:
        del work.run  # this cycle would keep the arguments and the result alive
        run(*args)

    work.run = run_once


def _follow_initializer(worker: Any, hook: Hook) -> None:
    """Let a hook follow the initializer of an executor's thread. From Python 3.14, a context object holds that."""
    if sys.version_info >= (3, 14):
        if initializer := getattr(context := worker._args[1], "initializer", None):
            context.initializer = hook.for_thread(initializer)
    elif initializer := worker._args[2]:
        worker._args = *worker._args[:2], hook.for_thread(initializer), *worker._args[3:]


@contextmanager
def recording_threads() -> Iterator[list[Thread]]:
    """Yield a list that receives the threads that the ``with`` block starts."""
    install_thread_guard()
    threads: list[Thread] = []
    token = _OF_CONSTRUCTOR.set(threads)
    try:
        yield threads
    finally:
        _OF_CONSTRUCTOR.reset(token)


def end_stray_threads(threads: list[Thread], instances: Iterable[Any], depth: int = MAX_DEPTH) -> StrayThreads:
    """End those of the threads that keep referring to an instance, or to its parts down to some depth."""
    strays = _running(threads)
    targets = {part for each in instances if strays and each is not None for part in _mutable_parts(each, depth)}
    for polls in range(GRACE_POLLS):
        strays = [each for each in _running(strays) if _refers_to(each, targets)]
        if not strays:
            return StrayThreads.FINISHED_LATE if polls else StrayThreads.NONE
        strays[0].join(GRACE_POLL_S)
    for thread in _running(strays):
        thread._invoke_excepthook = id  # type: ignore[attr-defined]  # the refusal reports it
        # A thread that is blocked gets the exception when it wakes up, before it does anything else.
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(SystemExit))
    return StrayThreads.ENDED


def _running(threads: Iterable[Thread]) -> list[Thread]:
    return [each for each in threads if each.is_alive()]


def _mutable_parts(value: Any, depth: int) -> set[int]:
    """Return the ids of an instance, of its attributes, and of what those hold in built-in containers."""
    found = {id(value)}
    level = []
    with suppress(Exception):  # the check of the state reports that
        state = value.__getstate__()
        level = [*state] if isinstance(state, tuple) else [state]
    # A value that is hashed by its content, such as a Path, does not change.
    by_identity: tuple[Any, ...] = None, object.__hash__
    for _ in range(depth):
        parts = [part for part in _next_level(level) if not isinstance(part, (*_NOT_STATE, FunctionType))]
        found.update(id(part) for part in parts if type(part).__hash__ in by_identity)
        level = [part for part in parts if isinstance(part, dict | list | tuple | set | deque)]
    return found


def _refers_to(thread: Any, targets: set[int]) -> bool:
    # Search the thread's arguments before its stack, because an executor's work moves from the one to the other.
    is_worker = getattr(thread, "_target", None) is pools._worker
    waiting = [work for work in [*_SUBMITTED] if is_worker and not (work.future.running() or work.future.done())]
    if _reaches([thread, *waiting], targets):
        return True
    frame = sys._current_frames().get(thread.ident)
    return frame is not None and _reaches([[*each.f_locals.values()] for each, _ in walk_stack(frame)], targets)


def _reaches(level: list[Any], targets: set[int]) -> bool:
    for _ in range(MAX_DEPTH):
        level = _next_level(level)
        if not targets.isdisjoint(map(id, level)):
            return True
    return False


def _next_level(level: list[Any]) -> list[Any]:
    found = islice(chain.from_iterable(map(_referents, level)), MAX_SEARCHED_PARTS)
    return [*{id(part): part for part in found}.values()]


def _referents(part: object) -> list[Any]:
    if isinstance(part, FunctionType):  # leave out its globals, which lead everywhere
        return [*get_referents(*part.__closure__ or ()), *(part.__defaults__ or ())]
    return [] if isinstance(part, _NOT_STATE) else get_referents(part)
