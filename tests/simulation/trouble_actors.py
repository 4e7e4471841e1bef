"""The workflows that misbehave, and the steps that hang. Like `actors`, this module is shipped with the class."""

import asyncio
import logging
import time
from typing import NamedTuple

import rayrdma
from rayrdma.framework.replica import clock as simulated  # its `os` and `time` belong to the simulation

TROUBLE_LOGGER = "trouble"
"""The code here reports to this logger, which all processes of a simulation share."""
CRASH, SPIN, RAISE, HANG, UNHANG = "crash", "spin", "raise", "hang", "unhang"
WAIT_S = 0.3
"""How long a workflow sleeps before it misbehaves."""
GUILTY_FUNCTIONS = "make_trouble", "await_hanging_step"


class Trouble(NamedTuple):
    """What a background task does.

    Attributes:
        act: `CRASH`, `SPIN`, `RAISE` or `HANG`.
        form: for `HANG`, the key in `HANGING_STEPS`; otherwise what it awaits first, "sleep" or "step".
        timeout: after how long it gives up on the hanging step. With None, it waits until an operator cancels it.
        relays: through how many ``.remote()`` calls to its own actor it awaits that step.
    """

    act: str
    form: str = "sleep"
    timeout: float | None = None
    relays: int = 0


def task_name(call):
    return f"trouble-{call}"


def _report(call, act):
    logging.getLogger(TROUBLE_LOGGER).warning("", call, act)


@rayrdma.step
async def fetch():
    await asyncio.sleep(WAIT_S)


@rayrdma.step
def hang_in_thread(call):
    _report(call, HANG)
    time.sleep(1e6)


@rayrdma.step
async def hang_in_task(call):
    _report(call, HANG)
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        _report(call, UNHANG)
        raise


HANGING_STEPS = {"def": hang_in_thread, "async": hang_in_task}


class Troubles:
    """A mixin for a `WaitingLedger`."""

    def start_trouble(self, call, trouble, myself):
        task = asyncio.create_task(self.make_trouble(call, trouble, myself), name=task_name(call))
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return self._record("call", call)

    async def make_trouble(self, call, trouble, myself):
        if trouble.act == HANG:
            await self.await_hanging_step(call, trouble, myself)
            return
        await (asyncio.sleep(WAIT_S) if trouble.form == "sleep" else fetch())
        if trouble.act == RAISE:
            raise ValueError("the order is damaged")
        _report(call, trouble.act)
        if trouble.act == CRASH:
            simulated.os._exit(1)
        while True:
            simulated.time.sleep(1.0)

    async def await_hanging_step(self, call, trouble, myself):
        if trouble.relays:
            await myself.await_hanging_step.remote(call, trouble._replace(relays=trouble.relays - 1), myself)
            return
        try:
            async with asyncio.timeout(trouble.timeout):
                await HANGING_STEPS[trouble.form].remote(call)
        except TimeoutError:
            self._record("timed out", call)
