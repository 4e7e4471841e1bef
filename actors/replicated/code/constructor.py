"""Runs a class's constructor in the caller's process, and rejects one that leaves a thread working on the instance."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from enum import Enum
from gc import get_referents
from itertools import chain, islice
from logging import Logger
from os import environ
from threading import enumerate as running_threads
from traceback import walk_stack
from types import FrameType, FunctionType, ModuleType
from typing import Any

from rayrdma.actors.replicated.code.logging_check import warn_if_logging_is_configured
from rayrdma.actors.replicated.code.settings_check import watching_settings
from rayrdma.actors.replicated.determinism.install import constructing
from rayrdma.model.errors import UsageError
from rayrdma.replication.coroutines.construction import ConstructionLoop
from rayrdma.replication.serde.values import MSGPACK_TYPES
from rayrdma.replication.state_machine.methods import offers_async_methods, uses_event_loop

MAX_DEPTH = 8
"""How many references are followed from a thread in search of the instance."""
MAX_SEARCHED_PARTS = 10_000
_NOT_STATE = (*MSGPACK_TYPES, type, ModuleType, FrameType, Logger, Enum)


@contextmanager
def _environment(variables: Mapping[str, str]) -> Iterator[None]:
    previous = {name: environ.get(name) for name in variables}
    environ.update(variables)
    try:
        yield
    finally:
        for name, value in previous.items():
            if value is None:
                environ.pop(name, None)
            else:
                environ[name] = value


@contextmanager
def construction_loop(cls: type, is_atomic: bool) -> Iterator[ConstructionLoop | None]:
    """Yield the event loop for a class's constructor, or None if the class needs none."""
    loop = ConstructionLoop(time.time_ns) if offers_async_methods(cls) and not is_atomic else None
    try:
        yield loop
    finally:
        if loop is not None:
            loop.discard()


def construct(
    cls: type,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    env_vars: Mapping[str, str] | None = None,
    loop: ConstructionLoop | None = None,
) -> Any:
    """Return a new instance. Raise UsageError if a new thread refers to it or to one of its attributes.

    Args:
        env_vars: the actor's environment variables, which this process has while the constructor runs.
        loop: collects the tasks that the constructor creates.
    """
    before = running_threads()
    running = nullcontext() if loop is None or not uses_event_loop(cls) else loop.running(loop)
    with (
        warn_if_logging_is_configured(cls),
        _environment(env_vars or {}),
        watching_settings(cls) as configured,
        constructing() as seeded,
        running,
    ):
        value = cls(*args, **kwargs)
        configured.append(value)
        seeded.append(value)
    for thread in running_threads():
        if thread not in before and _refers_to(thread, _mutable_parts(value)):
            raise UsageError(
                f"{cls.__name__}.__init__ started a thread, which would work on a copy in the calling process and not "
                "on the actor; call rayrdma.send(self.method, every=seconds) from a method instead"
            )
    return value


def _mutable_parts(value: Any) -> set[int]:
    state = value.__getstate__()
    parts = [part for each in (state if isinstance(state, tuple) else [state]) for part in get_referents(each)]
    # A value that is hashed by its content, such as a Path, does not change.
    by_identity: tuple[Any, ...] = None, object.__hash__
    mutable = (part for part in parts if type(part).__hash__ in by_identity)
    return {id(value), *(id(part) for part in mutable if not isinstance(part, (*_NOT_STATE, FunctionType)))}


def _refers_to(thread: Any, targets: set[int]) -> bool:
    # Search the thread's arguments before its stack, because an executor's work moves from the one to the other.
    if _reaches([thread], targets):
        return True
    frame = sys._current_frames().get(thread.ident)
    return frame is not None and _reaches([[*each.f_locals.values()] for each, _ in walk_stack(frame)], targets)


def _reaches(level: list[Any], targets: set[int]) -> bool:
    for _ in range(MAX_DEPTH):
        found = islice(chain.from_iterable(map(_referents, level)), MAX_SEARCHED_PARTS)
        level = [*{id(part): part for part in found}.values()]
        if not targets.isdisjoint(map(id, level)):
            return True
    return False


def _referents(part: object) -> list[Any]:
    if isinstance(part, FunctionType):  # leave out its globals, which lead everywhere
        return [*get_referents(*part.__closure__ or ()), *(part.__defaults__ or ())]
    return [] if isinstance(part, _NOT_STATE) else get_referents(part)
