"""The methods that clients call with a ``call_id``. Like `actors`, this module is shipped with the class."""

import asyncio
from typing import NamedTuple

import rayrdma
from tests.simulation.actors import Refused, _sleep_as_blocker

METHODS = "run_at_once", "run_after_wait", "run_around_wait"
BLOCKER = "hash_and_wait_by_id"


class Request(NamedTuple):
    """A named call, and its only argument. Requests that differ only in ``variant`` compete for their id."""

    call_id: str
    method: str = "run_around_wait"
    seconds: float = 0.0
    fails: bool = False
    variant: int = 0


class NamedMethods:
    """A mixin for a `WaitingLedger`. Each run ends with one entry, whose head it returns or raises."""

    def _record_state(self, request, state):
        return self._record("named", request.call_id, request.variant, state, rayrdma.now())

    async def _finish_after(self, request, awaitable):
        try:
            await awaitable
        except asyncio.CancelledError:
            self._record_state(request, "cancelled")
            raise
        return await self.run_at_once(request)

    async def run_at_once(self, request):
        if request.fails:
            raise Refused(request.call_id, self._record_state(request, "failed"))
        return self._record_state(request, "finished")

    async def run_after_wait(self, request):
        """Wait without a change before that, so that a snapshot or an upgrade could run the call again."""
        return await self._finish_after(request, asyncio.sleep(request.seconds))

    async def run_around_wait(self, request):
        self._record_state(request, "waiting")
        return await self._finish_after(request, asyncio.sleep(request.seconds))

    async def hash_and_wait_by_id(self, request):
        self._record_state(request, "waiting")
        return await self._finish_after(request, _sleep_as_blocker(request.seconds))
