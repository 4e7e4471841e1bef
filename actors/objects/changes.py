"""Tells a program of changes of objects. One thread waits for all that its process is to be told of."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

import msgspec
from ray.exceptions import RayError

from rayrdma.actors.objects.forks import forks
from rayrdma.actors.objects.log_client import result
from rayrdma.actors.objects.member_info import TICK, MemberInfo
from rayrdma.actors.objects.object_info import ObjectInfo
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.packing import error_in
from rayrdma.replication.roster import NotHere
from rayrdma.replication.waits import WaitCall, digest_of

logger = logging.getLogger(__name__)


class LoopThread:
    """An event loop on a thread of its own, which begins when it is needed."""

    def __init__(self) -> None:
        self.forked()
        forks.tell(self)

    def forked(self) -> None:
        """The parent's thread is not here."""
        self._turn = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Future[Any]:
        """Begin a coroutine there."""
        with self._turn:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=self._loop.run_forever, name="changes", daemon=True).start()
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)


_thread = LoopThread()


class Changes:
    """What a call returns, whenever that is something new."""

    def __init__(self, info: ObjectInfo, call: WaitCall) -> None:
        self._info, self._call = info, call

    def tell(self, callback: Callable[[Any], None]) -> Callable[[], None]:
        """Call ``callback`` with all that comes after now, until somebody calls what this returns."""
        _thread.run(self._next()).result()
        telling = _thread.run(self._tell(callback))

        def stop() -> None:
            telling.cancel()

        return stop

    async def _tell(self, callback: Callable[[Any], None]) -> None:
        while True:
            try:
                answer = await self._next()
            except (EnvironmentProblem, RayError):  # the object was stopped, and nothing changes any more
                return
            try:
                callback(result(answer))
            except Exception:
                logger.exception("a change of what %s returns could not be told", self._call.method)

    async def _next(self) -> bytes:
        """The next answer; at first the present one."""
        answer: bytes = await self._info.wait_in_loop(self._call)
        while isinstance(info := self._info, MemberInfo) and error_in(answer).startswith(NotHere.__name__):
            self._info = await asyncio.to_thread(info.follow)
            if self._info is info:  # the pool's leader can not load it now
                await asyncio.sleep(TICK)
            answer = await self._info.wait_in_loop(self._call)
        self._call = msgspec.structs.replace(self._call, seen=digest_of(answer))
        return answer
