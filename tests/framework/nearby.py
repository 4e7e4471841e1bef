"""Primitives whose state is in this process: the same classes and calls, without Ray and its processes."""

from __future__ import annotations

import contextlib
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from rayrdma.framework.api.decorator import ReplicatedClass, replicated
from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.interface import READ_MOMENT, Moment
from rayrdma.framework.core.consensus.waits import WaitCall, digest_of
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.references import noting_pending
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.primitives import base
from rayrdma.framework.spec.arguments import pack_checked_arguments


class Nearby:
    """A double of a handle, and of the log behind it.

    Attributes:
        ahead_ns: how far the log's time is ahead of the wall clock.
        outages: that the log reports to its commands.
        before: is called with the name of each method before the method is executed.
    """

    def __init__(self, state: Any, reads: dict[str, bool], name: str) -> None:
        self.machine, self._changed = ActorMachine(state), threading.Condition()
        self.ahead_ns = 0
        self.outages: tuple[tuple[int, int], ...] = ()
        self.before: Callable[[str], object] = lambda method: None
        self._sessions, self._answers = count(1), dict[int, bytes]()
        self.ask = self._execute_once
        birth = uuid.uuid4().hex
        spec = SimpleNamespace(
            reads=reads,
            ttl=0,
            birth=birth,
            origin=birth,
            storage=None,
            pack=pack_checked_arguments,
            pack_call=partial(noting_pending, pack_checked_arguments),
        )
        callers = SimpleNamespace(
            borrow=lambda: contextlib.nullcontext(self), take=lambda: self, release=lambda _: None
        )
        self._info = SimpleNamespace(
            name=name, method_suffix="", addressed=lambda call: call, callers=callers, spec=spec
        )
        self._router = SimpleNamespace(ref=self._info, call=self._route, with_recovery=self._with_recovery)

    def _with_recovery(self, attempt: Callable[[Any], Any], repeatable: bool = False) -> Any:
        return attempt(self._router)

    def __getattr__(self, method: str) -> Any:
        return Call(self._call, method)

    def _call(self, method: str, *args: Any) -> Any:
        return unpack(self._execute(method, pack(args)))

    def _route(self, method: str, args: tuple[Any, ...], *_: Any, repeatable: bool = False) -> Any:
        return self._call(method, *args)

    def command(
        self, method: str, arguments: bytes, _: None, event: WaitCall | None, until: float, issued: list[Command]
    ) -> bytes:
        """Act as `LogClient.command`."""
        issued.append(command := Command(next(self._sessions), 1, 1, method, arguments))
        if event is not None:
            self._wait(event, until)
        return self._execute_once(command)

    def _execute_once(self, command: Command) -> bytes:
        return self._execute(command.method, command.arguments, command.session)

    def _execute(self, method: str, arguments: bytes, session: int = 0) -> bytes:
        self.before(method)
        with _as_replica(), self._changed:
            if not session or session not in self._answers:
                moment = READ_MOMENT
                if not self._info.spec.reads.get(method):
                    moment = Moment(time.time_ns() + self.ahead_ns, 0, self.outages)
                    self._changed.notify_all()
                self._answers[session] = self.machine.call(method, arguments, moment)
            return self._answers[session]

    def _wait(self, call: WaitCall, until: float) -> None:
        with _as_replica(), self._changed:
            self._changed.wait_for(
                lambda: digest_of(self.machine.call(call.method, call.arguments, READ_MOMENT)) != call.seen,
                min(until - time.monotonic(), threading.TIMEOUT_MAX),
            )

    def stop(self) -> None:
        """Nothing is left behind."""


@contextlib.contextmanager
def _as_replica() -> Iterator[None]:
    """Suspend a profile function that interrupts the caller. A real replica is in another process."""
    profile = sys.getprofile()
    sys.setprofile(None)
    try:
        yield
    finally:
        sys.setprofile(profile)


class Call:
    def __init__(self, call: Callable[..., Any], method: str) -> None:
        self._call, self._method = call, method

    def __call__(self, *args: Any) -> Any:
        return self._call(self._method, *args)

    def options(self, timeout: float) -> Call:
        return self


def nearby(storage_path: None, pool: str) -> Callable[[type], Any]:
    """In place of `replicated`, for `Primitive`."""

    def decorate(kind: type) -> Any:
        made: ReplicatedClass = replicated()(kind)
        named = SimpleNamespace(name=kind.__name__)

        def remote(*args: Any) -> Nearby:
            return Nearby(kind(*args), made._reads, named.name)

        def options(name: str, get_if_exists: bool, namespace: str | None) -> Any:
            named.name = name
            return stands

        stands = SimpleNamespace(remote=remote, options=options)
        return stands

    return decorate


@pytest.fixture
def near(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make ready-made objects in this process."""
    monkeypatch.setattr(base, "replicated", nearby)
