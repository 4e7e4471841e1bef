"""Calls that take something from a primitive, and that are undone if the caller never receives it.

A caller can fail after the log has executed its command: a signal handler raises, its task is cancelled, or the result
cannot be unpickled in its process. Every operation that takes an item or a lease therefore has this form:

    claim = Claim(actor, undo=lambda items: actor.give_back(items))
    try:
        return claim.call("get", 1)[0]
    except BaseException:
        claim.roll_back()
        raise

`Claim` is not a context manager, because a signal handler could raise in ``__exit__`` after the result has been
returned. A rollback first settles the command that was in flight, which either reveals its result or ensures that it
is never executed. It runs on a thread of its own, so a second interruption cannot stop it.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import pickle
import threading
import time
from _thread import start_new_thread
from collections.abc import Callable
from functools import partial
from typing import Any

from rayrdma.framework.api.handle import Handle
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.object_arguments import fetch_arguments, fetch_arguments_async
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.threads import exit_as_error, prepare_for_shutdown
from rayrdma.framework.core.client.session import noop_for
from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.sessions import NeverExecuted
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.serde.calls import Raised, error_in, load_error_type, may_import
from rayrdma.framework.core.serde.values import load, load_received
from rayrdma.framework.core.state_machine.context import forbid_in_method, in_replicated_method
from rayrdma.framework.primitives.steps import Step
from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process
from rayrdma.system.steady_clock import monotonic

CLEANUP_WAIT_S = 5.0
"""How long an interrupted caller waits for its cleanup. After that, the cleanup continues in the background."""
EXIT_WAIT_S = 30.0
"""How long a process that exits waits for its unfinished cleanups."""
RETRY_DELAY_S = 0.5
POLL_INTERVAL_S = 0.001
CLEANUP_JOB = "cleanup after an interrupted call"

_unfinished: set[Cleanup] = per_process(set, reset_on_fork=True)


class Cleanup:
    """A job that runs on its own thread, where no signal handler or cancellation can interrupt it.

    The job starts at once. It is retried for as long as the actor rejects it with UsageError, for example because the
    actor's state is at its size limit.
    """

    def __init__(self, actor: Handle, job: Callable[[], object]) -> None:
        self._info, self._job = actor._info, job
        self._running = threading.Lock()  # Unlike an Event, a lock stays consistent when a wait is interrupted.
        self._running.acquire()
        _unfinished.add(self)
        try:
            start_new_thread(self._run, ())
        except RuntimeError:  # The interpreter is shutting down and cannot start threads, so run the job here.
            self._run()

    def wait(self) -> None:
        """Wait until the first attempt has ended, for at most `CLEANUP_WAIT_S`."""
        self._running.acquire(timeout=CLEANUP_WAIT_S)

    async def wait_async(self, cause: BaseException) -> None:
        """Wait as `wait` does, without blocking the event loop. A cancellation is raised only after the wait.

        Args:
            cause: the exception that interrupted the caller. After GeneratorExit, a coroutine must not wait.
        """
        if isinstance(cause, GeneratorExit):
            return
        deadline, cancellation = monotonic() + CLEANUP_WAIT_S, None
        while self._running.locked() and monotonic() < deadline:
            try:
                await asyncio.sleep(POLL_INTERVAL_S)
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation is not None:
            raise cancellation

    def _run(self) -> None:
        prepare_for_shutdown()
        try:
            refused = self._attempt()
            self._running.release()
            while refused:
                time.sleep(RETRY_DELAY_S)
                refused = self._attempt()
            background_failures.resolve(self._info.spec.origin, CLEANUP_JOB)
        finally:
            _unfinished.discard(self)

    def _attempt(self) -> bool:
        """Run the job once, and return whether the actor rejected it, in which case it should be retried.

        After any other error the outcome is unknown, and a retry could execute the job twice.
        """
        try:
            with exit_as_error():
                self._job()
        except Exception as error:
            # If the actor is gone and was not stored, there is no state left to clean up, so there is nothing to
            # report.
            if not isinstance(error, ACTOR_GONE_ERRORS) or self._info.spec.storage is not None:
                background_failures.report(self._info.spec.origin, CLEANUP_JOB, error)
            return isinstance(error, UsageError)
        return False


@atexit.register
def _wait_for_cleanups() -> None:
    deadline = monotonic() + EXIT_WAIT_S
    while _unfinished and monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)


class Claim:
    """Makes the calls of one operation on a primitive, and can undo what they took. At most one call is in flight.

    Args:
        actor: the handle of the primitive's actor.
        undo: is called by a rollback with the result of the last call that took something. If this process cannot
            decode that result, it receives a placeholder that is valid only as an argument of a call to the actor.
        took: given a call's result, returns whether the call took something.
        repeatable: whether a call may be repeated if a stored actor is restored while the call is in flight.
        with_instance_id: if True, each call gets another first argument: the instance id of the actor's log, which
            changes when the actor is restored or moved.
    Attributes:
        decode_error: why the last result could not be decoded; empty if it could.
    """

    def __init__(
        self,
        actor: Handle,
        undo: Callable[[Any], object] = lambda _: None,
        took: Callable[[Any], object] = lambda _: True,
        repeatable: bool = False,
        with_instance_id: bool = False,
    ) -> None:
        self._actor, self._undo, self._took = actor, undo, took
        self._repeatable, self._with_instance_id = repeatable, with_instance_id
        # The response that a rollback must undo. None if nothing was taken.
        self._response: Any = None
        self._in_flight: _InFlight | None = None
        self._future: asyncio.Future[Any] | None = None
        self.decode_error = ""

    def call(self, method: str, *args: Any, event: WaitCall | None = None, until: float = 0.0) -> Any:
        """Call a method of the actor and return its result.

        Args:
            event: a condition to wait for before the call is executed. None executes it at once.
            until: the monotonic time at which to stop waiting for ``event`` and execute the call anyway.
        """
        # Inside a replicated method, the call is part of a pool transaction. Nothing can interrupt it, so it needs no
        # undo.
        if in_replicated_method():
            if event is not None:
                forbid_in_method("wait for another actor")
            return getattr(self._actor, method)(*args)
        args, _ = fetch_arguments(args, {})
        call = partial(self._call, method, args, event, until)
        return self._actor._router.with_recovery(call, repeatable=self._repeatable)

    async def call_async(self, method: str, *args: Any, event: WaitCall | None = None, until: float = 0.0) -> Any:
        """Call a method as `call` does, without blocking the event loop."""
        if in_replicated_method():
            return self.call(method, *args, event=event, until=until)
        args, _ = await fetch_arguments_async(args, {})
        call = partial(self._call_async, method, args, event, until)
        return await self._actor._router.with_recovery_async(call, repeatable=self._repeatable)

    def step(self, method: str, *args: Any, event: WaitCall | None = None, until: float = 0.0) -> Step:
        """Return a call as a step of an operation. The arguments are those of `call`."""
        return Step(
            lambda: self.call(method, *args, event=event, until=until),
            lambda: self.call_async(method, *args, event=event, until=until),
        )

    def roll_back(self) -> None:
        """Undo whatever the calls have taken, including the one in flight."""
        if (cleanup := self._start_rollback()) is not None:
            cleanup.wait()

    async def roll_back_async(self, cause: BaseException) -> None:
        """Roll back after ``cause`` was raised in a coroutine."""
        may_wait = not isinstance(cause, GeneratorExit)
        if (future := self._future) is not None:
            while may_wait and not future.done():  # Only this event loop can receive the result, so wait for it here.
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait([future])
            if not future.done():
                return future.add_done_callback(lambda _: self._start_rollback())
        if (cleanup := self._start_rollback()) is not None:
            await cleanup.wait_async(cause)

    def _call(
        self, method: str, args: tuple[Any, ...], event: WaitCall | None, until: float, router: CallRouter
    ) -> Any:
        info = router.ref
        if self._with_instance_id:
            args = info.spec.birth, *args
        if event is not None:
            until = _before_ttl(info, until)
        callers = info.callers
        arguments, event = info.spec.pack(args, {}), event and info.addressed(event)
        self._in_flight = flight = _InFlight(callers, callers.take())
        try:
            self._response = flight.session.command(
                method + info.method_suffix, arguments, None, event, until, issued=flight.issued
            )
        except ACTOR_GONE_ERRORS:
            self._release_session()
            raise
        self._release_session()
        return self._decode()

    async def _call_async(
        self, method: str, args: tuple[Any, ...], event: WaitCall | None, until: float, router: CallRouter, again: bool
    ) -> Any:
        info = router.ref
        if self._with_instance_id:
            args = info.spec.birth, *args
        if event is not None:
            until = _before_ttl(info, until)
        callers = info.callers
        method, arguments = method + info.method_suffix, info.spec.pack(args, {})
        if event is None:
            self._future = callers.async_session().call(method, arguments, False, False)
            self._response = await asyncio.shield(self._future)
            self._future = None
            return self._decode()
        self._in_flight = flight = _InFlight(callers, callers.take_async())
        try:
            self._response = await flight.session.command(
                method, arguments, info.addressed(event), until, issued=flight.issued
            )
        except ACTOR_GONE_ERRORS:
            self._release_session()
            raise
        self._release_session()
        return self._decode()

    def _release_session(self) -> None:
        flight, self._in_flight = self._in_flight, None
        if flight is not None:
            flight.callers.release(flight.session)

    def _decode(self) -> Any:
        """Decode the response of a call. Return its result, or raise its exception."""
        response = self._response
        try:
            value = load_received(response) if isinstance(response, bytes) else None
        except Exception as error:
            # If a second try succeeds, the exception came from a signal handler and not from the data, so re-raise it.
            if _can_load(response):
                raise
            raise self._undecodable(error) from error
        if not isinstance(response, bytes) or isinstance(value, Raised):
            self._response = None
            return result(response)
        if not self._took(value):
            self._response = None
        return value

    def _undecodable(self, error: Exception) -> Exception:
        self.decode_error = f"the item cannot be unpickled: {background_failures.describe(error)}"
        return load_error_type(error)(
            f"an item of {self._actor._info.name!r} cannot be unpickled in this process, and was not consumed: "
            f"{background_failures.describe(error)}; install what it needs here"
        )

    def _start_rollback(self) -> Cleanup | None:
        if (future := self._future) is not None and not future.cancelled() and future.exception() is None:
            self._response = future.result()
        if self._in_flight is not None or self._response is not None:
            return Cleanup(self._actor, self._roll_back)
        return None

    def _roll_back(self) -> None:
        if self._in_flight is not None:
            if (settled := self._in_flight.settle()) is not None:
                self._response = settled
            self._release_session()
        response = self._response
        if not isinstance(response, bytes) or error_in(response):  # the call has failed, so it took nothing
            return
        value = _Pickled(response) if may_import(response) else load(response)
        if isinstance(value, _Pickled) or self._took(value):
            self._undo(value)


class _InFlight:
    """A call that has no response yet. Its session stays reserved, so that the log keeps the response.

    Attributes:
        callers: the session pool to which the session is returned.
        session: a `LogClient`, or its counterpart for an event loop.
        issued: the commands that may have been sent. Only the last one can have been executed.
    """

    def __init__(self, callers: SessionPool, session: Any) -> None:
        self.callers, self.session = callers, session
        self.issued: list[Command] = []

    def settle(self) -> bytes | None:
        """Determine the outcome of the call, by sending a no-op in the place of its last command.

        If the command was already executed, the log returns its response. Otherwise the no-op ensures that it never is.

        Returns:
            The encoded result, or None if the command was not executed or raised an exception.
        Raises:
            SessionExpired: the log no longer knows the outcome.
        """
        if not self.issued:
            return None
        with self.callers.borrow() as caller:
            response = caller.ask(noop_for(self.issued[-1]))
        if isinstance(response, NeverExecuted):
            return None
        if not isinstance(response, bytes):
            result(response)  # A response that is not bytes reports a failure, which `result` raises.
        return None if error_in(response) else response


class _Pickled:
    """A pickled value that can be an argument of a call without being unpickled in this process."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def __reduce__(self) -> tuple[Any, ...]:
        return pickle.loads, (self._data,)


def _can_load(response: bytes) -> bool:
    try:
        load_received(response)
    except Exception:
        return False
    return True


def _before_ttl(info: ActorRef, until: float) -> float:
    """Return the deadline ``until``, shortened to a third of the actor's ttl if it has one.

    Waiting does not count as a call, so the waiter must call again in time to keep the actor from expiring.
    """
    ttl = info.spec.ttl
    return min(until, monotonic() + ttl / 3) if ttl else until
