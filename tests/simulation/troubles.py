"""The clients that start misbehaving workflows and deal with them, and the record of what those workflows do."""

import logging
import math
import time
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.core.inspection.calls import BLOCKS_THE_ACTOR
from rayrdma.framework.hosting import metrics
from tests.simulation.clients import RETRY_DELAY_S, Client
from tests.simulation.configuration import WAITING_LEDGER
from tests.simulation.history import Fault
from tests.simulation.trouble_actors import HANG, TROUBLE_LOGGER, UNHANG, WAIT_S, task_name

DETECTION_S = 40.0
"""The time within which stuck work must be reported. It covers the replacement of a manager whose node was lost."""
OPERATOR_TIMEOUT_S = 1.0
BURST_CALLS = 5
"""More than the number of consecutive slow calls that move an actor out of its pool."""


@dataclass
class Misdeed:
    """One crash, one spin, or one run of a hanging step. ``end`` is infinite for as long as it goes on."""

    call: int
    act: str
    process: str
    start: float
    end: float = math.inf


class Report(NamedTuple):
    """Whether an operator could learn of a spinning workflow from the status, from an alert, and from the listing."""

    in_status: bool
    in_alert: bool
    in_listing: bool


def record_troubles(run):
    """Add each `Misdeed` and the latest value of each gauge to the history, until the world ends."""
    history, kernel = run.history, run.kernel

    def record_end(misdeed):
        misdeed.end = min(misdeed.end, kernel.now)
        if misdeed.act != HANG:  # for the other checks, this is a fault that has taken a leader
            history.faults.append(Fault("crash", kernel.now, kernel.now, misdeed.process))

    def record(entry):
        (call, act), process = entry.args, repr(kernel.process)
        kernel.trace(f"{act} of #{call}")
        if act == UNHANG:
            record_end(next(each for each in history.ongoing(call) if each.process == process))
        else:
            history.misdeeds.append(misdeed := Misdeed(call, act, process, kernel.now))
            kernel.process.on_exit.append(partial(record_end, misdeed))

    class Gauge:
        def __init__(self, name, *_):
            self._name = name

        def set(self, value, tags):
            history.gauges[self._name, tags["object"]] = value

    run.world.linker.patch(logging.getLogger(TROUBLE_LOGGER), "filters", [record])
    run.world.linker.patch(metrics, "Gauge", Gauge)


class Saboteur(Client):
    """Starts a task with the `Trouble` in ``run.trouble``, between innocent ones that wake at about the same time."""

    def work(self):
        handle = self.handle(WAITING_LEDGER)
        self._spawn(handle)
        with self.operation("trouble", WAITING_LEDGER) as start:
            start.value = self.run.trouble
            start.heads[WAITING_LEDGER] = handle.start_trouble(start.id, start.value, handle)
        self._spawn(handle)

    def _spawn(self, handle):
        # A spinning workflow blocks this call, and the operator comes only afterwards.
        spawn = handle.spawn.options(timeout=WAIT_S / 2)
        with self.operation("spawn", WAITING_LEDGER, expected=(GetTimeoutError,)) as call:
            call.heads[WAITING_LEDGER] = spawn(call.id, WAIT_S)


class Inspector(Client):
    """Waits until the latest trouble is reported in every way, if it spins. It records a `Report` each time."""

    def work(self):
        call = self.history.of_kind("trouble")[-1].id
        handle, deadline = self.handle(WAITING_LEDGER), self.kernel.now + DETECTION_S
        time.sleep(2 * WAIT_S)
        while self.history.ongoing(call) and self.kernel.now < deadline:
            with self.operation("inspect", WAITING_LEDGER) as inspection:
                inspection.value = self._inspect(handle, call)
            if inspection.value and all(inspection.value):
                return
        if self.history.ongoing(call) and inspection.value:
            self.history.incomplete_reports.append(inspection)

    def _inspect(self, handle, call):
        try:
            calls = rayrdma.list_calls(handle, timeout=OPERATOR_TIMEOUT_S)
        except GetTimeoutError:
            calls = []
        time.sleep(RETRY_DELAY_S)
        status = handle.status()
        return Report(
            in_status=not status.whole and any("make_trouble" in failure.cause for failure in status.failures),
            in_alert=bool(self.history.gauges.get(("rayrdma_failing_jobs", status.name))),
            in_listing=any((each.name, each.awaits) == (task_name(call), BLOCKS_THE_ACTOR) for each in calls),
        )


class Canceller(Client):
    """Cancels the latest trouble as an operator would: by the id that the listing shows, until it is gone."""

    def work(self):
        name, handle = task_name(self.history.of_kind("trouble")[-1].id), self.handle(WAITING_LEDGER)
        time.sleep(self.moment())
        while True:
            with self.operation("cancel trouble", WAITING_LEDGER, expected=(GetTimeoutError, rayrdma.UnknownCall)):
                calls = rayrdma.list_calls(handle, timeout=OPERATOR_TIMEOUT_S)
                ids = [call.id for call in calls if call.name == name and call.ended is None]
                if not ids:
                    return
                rayrdma.cancel_call(handle, ids[0], timeout=OPERATOR_TIMEOUT_S)
            time.sleep(RETRY_DELAY_S)


class Bystander(Client):
    """Makes consecutive calls to a pooled ledger that are quick, unless its process has to wait for a CPU."""

    def work(self):
        name = next(name for name, pool in self.configuration.ledgers if pool)
        method = self.handle(name).append_slowly
        self._call(name, method, BURST_CALLS)

    def _call(self, name, method, count):
        """Submit this many calls, and then collect them."""
        with self.operation("write", name) as call:
            reference, call.is_remote = method.remote(call.id, 0.001), True
            if count > 1:
                self._call(name, method, count - 1)
            call.heads[name] = ray.get(reference)
