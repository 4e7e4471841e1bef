"""The workload's steps, and the methods with which a ledger calls them.

Each run of a step returns or raises a serial number of its own, which no replay could compute. The ledger records that
number, so every later head depends on it. Like `actors`, this module is shipped with the class.
"""

import asyncio
import time
import uuid
from functools import partial
from typing import NamedTuple

import rayrdma

BLOCKING = "blocking"
AWAITED_FORMS = "async", "async remote", "def remote"


class Work(NamedTuple):
    """One call of a step.

    Attributes:
        call, number: the id of the operation, and the step's position in it.
        size: the bytes of padding in the result or the error.
        fails: whether the step raises.
    """

    call: int
    number: int = 0
    form: str = BLOCKING
    size: int = 0
    seconds: float = 0.0
    fails: bool = False


class StepFailed(Exception):
    """The error of a step, or of a message that has called one."""


@rayrdma.step
def report_run(work, key):
    """Add a run to the history, and return its serial number. `steps.record_step_runs` replaces this function."""
    raise NotImplementedError


def _padding(work, serial):
    return bytes([serial % 256]) * work.size


def _finish(work, serial):
    if work.fails:
        raise StepFailed(serial, _padding(work, serial))
    return serial, _padding(work, serial)


@rayrdma.step
def perform(work, key):
    serial = report_run(work, key)
    time.sleep(work.seconds)
    return _finish(work, serial)


@rayrdma.step
async def perform_async(work, key):
    serial = report_run(work, key)
    await asyncio.sleep(work.seconds)
    return _finish(work, serial)


def _call_blocking(work, key):
    try:
        return perform(work, key)
    except StepFailed as error:
        return error


async def _call_awaited(work, key):
    try:
        if work.form == "async":
            return await perform_async(work, key)
        return await (perform if work.form == "def remote" else perform_async).remote(work, key)
    except Exception as error:
        return error


def _outcome(work, answer):
    """Return the serial number in a step's result or error. Describe any answer that the step cannot have given."""
    if not isinstance(answer, StepFailed if work.fails else tuple):
        return repr(answer)[:200]
    serial, padding = answer.args if work.fails else answer
    return serial if padding == _padding(work, serial) else "damaged padding"


class SyncSteps:
    """A mixin for a `Ledger`. A *plan* is a list of `Work`."""

    def _take_step(self, work):
        key = uuid.uuid4().hex
        return self._record_answer(work, key, _call_blocking(work, key))

    def _record_answer(self, work, key, answer):
        outcome = _outcome(work, answer)
        self._record("stepped", work.call, work.number, key, outcome)
        return key, outcome

    def append_steps(self, call, plan):
        """Raise at the end if the last step has, which rolls an atomic ledger back."""
        for work in plan:
            self._take_step(work)
        return self.append_and_raise(call) if plan[-1].fails else self.append(call)

    def send_steps(self, call, plan, receiver):
        """Send one message for each step. They usually arrive in one command."""
        for work in plan:
            rayrdma.send(receiver.receive_step, work, then=partial(self.confirm_step, call, work.number))
        return self.append(call)

    def receive_step(self, work):
        reply = self._take_step(work)
        if work.fails:
            raise StepFailed(*reply)
        return reply

    def confirm_step(self, call, number, reply):
        if isinstance(reply, Exception):
            reply = reply.args if isinstance(reply, StepFailed) else ("", repr(reply))
        self._record("step confirmed", call, number, *reply)


class AsyncSteps(SyncSteps):
    """A mixin for a `WaitingLedger`."""

    async def run_steps(self, call, plan, seconds):
        """Hold each answer across a wait. Nothing changes before the first, so the call looks fit to be run again."""
        for work in plan:
            key = uuid.uuid4().hex
            answer = _call_blocking(work, key) if work.form == BLOCKING else await _call_awaited(work, key)
            await asyncio.sleep(seconds)
            self._record_answer(work, key, answer)
        return self.head()

    def start_steps(self, call, plan, seconds):
        """Start one task for each step, so that they share commands and a worker."""
        for work in plan:
            self._start(self.run_steps(call, [work], seconds))
        return self.append(call)
