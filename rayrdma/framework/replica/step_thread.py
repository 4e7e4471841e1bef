"""Runs a replica's blocking steps, all on one thread, while the calling method waits (rules S1 and S2).

Methods run on varying threads. With a thread of their own, steps can keep a connection that is bound to one, as
SQLite's is. They also see nothing of the method's event loop, its context or its signals.

Threads and locks: the method's thread holds the replica's lock throughout.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import types
from collections.abc import Coroutine, Generator
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from functools import partial
from typing import Any

from rayrdma.framework.core.serde.finalizers import finalizers_of
from rayrdma.framework.core.serde.values import load_received
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.outside.step_context import BLOCKED_ACTOR, BlockedActor
from rayrdma.framework.replica.call_code import CallCode
from rayrdma.framework.steps.answers import pack_error, pack_result
from rayrdma.framework.steps.functions import StepFunctions
from rayrdma.framework.steps.step import Step
from rayrdma.framework.watch.hook import ProfileHook
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.blobs.blob import NewBlob

logger = logging.getLogger(__name__)


class StepThread:
    """The thread of one actor's blocking steps in this process. It starts with the first of them."""

    def __init__(self, actor_id: str, code: CallCode) -> None:
        self._actor = BlockedActor(actor_id, code)
        self._code = code
        self._executor = ThreadPoolExecutor(1, "rayrdma-step")
        self._functions = StepFunctions(b"")

    def run(self, step: Step[..., Any], arguments: bytes, new_blob: NewBlob | None) -> bytes:
        """Run a step with packed arguments, and return its answer."""
        pickled_class = self._code.code_of("", "").kind
        if pickled_class != self._functions.pickled_class:
            self._functions = StepFunctions(pickled_class)
        future = self._executor.submit(Context().run, self._run, step, arguments, new_blob)
        error = future.exception()
        return future.result() if error is None else pack_error(step.__name__, error)

    def run_finalizers(self, instance: Any, timeout_s: float, is_pooled: bool) -> str:
        """Run an actor's finalizers as ordinary code, beside its steps' connections. Log and return their failures."""
        failures = []
        deadline = monotonic() + timeout_s
        for name in finalizers_of(type(instance)):
            label = f"{type(instance).__name__}.{name}"
            future = self._executor.submit(Context().run, self._finalize, instance, name, is_pooled)
            try:
                error = future.exception(max(0.0, deadline - monotonic()))
            except TimeoutError:
                failures.append(f"{label} did not return within {timeout_s:g} s")
                self.close()  # a pool needs a thread for its other actors
                self._executor = ThreadPoolExecutor(1, "rayrdma-step")
                break
            if error is not None:
                failures.append(f"{label} raised {error!r:.300}")
        if not failures:
            return ""
        message = f"{' and '.join(failures)}, and the actor has ended anyway; do work that must succeed in a method"
        logger.warning("%s", message)
        return message

    def _finalize(self, instance: Any, name: str, is_pooled: bool) -> None:
        BLOCKED_ACTOR.set(self._actor)
        cls, finalizer = type(instance), getattr(instance, name)
        if not is_pooled:
            if inspect.iscoroutine(result := finalizer()):
                asyncio.run(result)
            return
        # The other members would see a changed global on this replica only (rule E8 in `executor`).
        watch = ProfileHook(Execution())
        try:
            if inspect.iscoroutine(result := watch.run(cls, finalizer, (), {})):
                with asyncio.Runner() as runner:
                    runner.get_loop().set_task_factory(partial(_watched_task, watch, cls))
                    runner.run(result)
        finally:
            if change := watch.undo_changes():
                logger.warning("a change by %s.%s was undone, because it changes %s", cls.__name__, name, change)

    def close(self) -> None:
        """Let the thread exit."""
        self._executor.shutdown(wait=False)

    def _run(self, step: Step[..., Any], arguments: bytes, new_blob: NewBlob | None) -> bytes:
        BLOCKED_ACTOR.set(self._actor)
        args, kwargs = load_received(arguments)
        return pack_result(step.__name__, self._functions.find(step)(*args, **kwargs), new_blob)


def _watched_task(watch: ProfileHook, cls: type, loop: Any, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    return asyncio.Task(_await_watched(watch, cls, coroutine), loop=loop, **options)


async def _await_watched(watch: ProfileHook, cls: type, coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Await a coroutine, and watch each of its steps, but not the event loop."""

    @types.coroutine
    def steps() -> Generator[Any, Any, Any]:
        error = None
        while True:
            try:
                awaited = watch.run(cls, coroutine.send if error is None else coroutine.throw, (error,), {})
            except StopIteration as end:
                return end.value
            try:
                yield awaited
                error = None
            except BaseException as thrown:
                error = thrown

    return await steps()
