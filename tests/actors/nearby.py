"""Ready-made objects whose state is in this process: the same classes and calls, without Ray and its processes."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects import ready_made
from rayrdma.actors.objects.replicated import ReplicatedClass, replicated
from rayrdma.replication.machine import NEVER, Moment, ObjectMachine
from rayrdma.replication.packing import pack, unpack
from rayrdma.replication.waits import WaitCall, digest_of


class Nearby:
    """Stands for a handle."""

    def __init__(self, state: Any, reads: dict[str, bool], name: str) -> None:
        self._machine, self._changed = ObjectMachine(state), threading.Condition()
        spec = SimpleNamespace(reads=reads, ttl=0, birth=name)
        self._info = SimpleNamespace(name=name, callers=None, spec=spec, wait=self._wait)

    def _anywhere(self, call: Callable[[Nearby], Any]) -> Any:
        return call(self)

    def __getattr__(self, method: str) -> Any:
        return Call(self._call, method)

    def _call(self, method: str, *args: Any) -> Any:
        moment = NEVER if self._info.spec.reads[method] else Moment(time.time_ns(), 0)
        with self._changed:
            if moment is not NEVER:
                self._changed.notify_all()
            return unpack(self._machine.call(method, pack(args), moment))

    def _wait(self, call: WaitCall, timeout: float) -> bytes:
        until = time.monotonic() + timeout
        with self._changed:
            while digest_of(answer := self._machine.call(call.method, call.arguments, NEVER)) == call.seen:
                if not self._changed.wait(min(until - time.monotonic(), threading.TIMEOUT_MAX)):
                    raise GetTimeoutError
        return answer

    def stop(self) -> None:
        """Nothing is left behind."""


class Call:
    def __init__(self, call: Callable[..., Any], method: str) -> None:
        self._call, self._method = call, method

    def __call__(self, *args: Any) -> Any:
        return self._call(self._method, *args)

    def options(self, timeout: float) -> Call:
        return self


def nearby(storage_path: None, shares: str) -> Callable[[type], Any]:
    """In place of `replicated`, for `ReadyMade`."""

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
    monkeypatch.setattr(ready_made, "replicated", nearby)
