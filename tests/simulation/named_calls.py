"""The clients that make and repeat calls with a ``call_id``, and the check of rule N2."""

import asyncio
import time
from collections import defaultdict
from dataclasses import dataclass

import ray
from ray.exceptions import GetTimeoutError, RayTaskError

import rayrdma
from rayrdma.framework.core.coroutines.protocol import ON_REQUEST
from rayrdma.framework.core.inspection.calls import BLOCKS_THE_ACTOR
from rayrdma.framework.core.inspection.records import CANCELLED, FAILED, FINISHED, WAITING
from tests.simulation.actors import Refused
from tests.simulation.checks import heads_of, is_forced_cancellation, may_be_rolled_back, require
from tests.simulation.clients import RETRY_DELAY_S, Client
from tests.simulation.configuration import WAITING_LEDGER
from tests.simulation.named_actors import BLOCKER, METHODS, Request

CALLS = "call_blocking", "call_remotely", "call_from_task"
ENDINGS = FINISHED, FAILED, CANCELLED
UNKNOWN = "unknown"
TAKEN = "taken by other arguments"
MAX_IDS = 16
"""Limits the length of a run, because the `Collector` may wait for each call in turn."""


@dataclass
class Observation:
    """The value of an operation on a call id: what the client has learned.

    Attributes:
        is_final: whether it follows the audit, after which nothing may be lost.
        state: the call's state, `UNKNOWN` or `TAKEN`; empty if the client has learned nothing.
        head: the head in the call's result or error.
        cancellation: the text of its `CallCancelled`.
    """

    request: Request
    is_final: bool = False
    state: str = ""
    head: tuple | None = None
    cancellation: str = ""

    def record_result(self, head):
        self.state = FINISHED
        self.head = head

    def record_error(self, error):
        """Record what an error says about the call, and return whether it says anything."""
        if isinstance(error, Refused):
            self.state = FAILED
            self.head = error.head
        elif isinstance(error, rayrdma.CallCancelled) and not error.continues:
            self.state = CANCELLED
            self.cancellation = str(error)
        elif isinstance(error, rayrdma.UnknownCall):
            self.state = UNKNOWN
        elif isinstance(error, rayrdma.UsageError) and "with other arguments" in str(error):
            self.state = TAKEN
        elif isinstance(error, GetTimeoutError) and "and continues" in str(error):
            self.state = WAITING
        return bool(self.state)


class Repeater(Client):
    """Starts named calls, and returns to those of any client. An operation's kind is the name of a method here."""

    def step(self):
        requests = self.run.named_requests
        if not requests or (len(requests) < MAX_IDS and self.random.random() < 0.3):
            self._start_call()
        # The newest call is the most likely to be waiting.
        request = self.random.choice([requests[-1], self.random.choice(requests)])
        if self.random.random() < 0.2:
            request = request._replace(variant=1)
        kinds = [*CALLS, "call_result"] * 2 + ["list_calls", "describe_call", "show_state", "cancel_call"]
        self.observe(self.random.choice(kinds), request, self.random.choice([self.moment(), 0.1, 2.0]))

    def _start_call(self):
        call_id = f"order-{len(self.run.named_requests)}"
        method = self.random.choice([*METHODS, *[BLOCKER] * self.configuration.has_blockers])
        request = Request(call_id, method, self.random.choice([0.02, 0.3, 1.0, 3.0]), self.random.random() < 0.3)
        self.run.named_requests.append(request)
        self.observe(self.random.choice(CALLS), request, self.random.choice([self.moment(), 0.1]))
        if self.random.random() < 0.6:  # later steps seldom find the call still waiting
            self.observe(self.random.choice(["describe_call", "cancel_call"]), request, 2.0)

    def observe(self, kind, request, timeout):
        """Perform one operation, and return the state that it has seen."""
        handle = self.handle(WAITING_LEDGER)
        seen = Observation(request, is_final=bool(self.history.ledgers))
        with self.operation(kind, WAITING_LEDGER, expected=(GetTimeoutError,) if timeout else ()) as operation:
            operation.value = seen
            operation.is_remote = kind == "call_remotely"
            try:
                getattr(self, kind)(handle, seen, timeout)
            except Exception as error:
                if not seen.record_error(error.cause if isinstance(error, RayTaskError) else error):
                    raise
            if seen.head and kind in CALLS:  # `check_durability` limits how many of those a restore may lose
                operation.heads[WAITING_LEDGER] = seen.head
        return seen.state

    def call_blocking(self, handle, seen, timeout):
        with self.interruptible():
            seen.record_result(_method(handle, seen.request, timeout)(seen.request))

    def call_remotely(self, handle, seen, timeout):
        reference = _method(handle, seen.request, None).remote(seen.request)
        # The history would keep a timeout's traceback, and with it the reference, beyond the end of the run.
        ready, _ = ray.wait([reference], timeout=timeout)
        if ready:
            seen.record_result(ray.get(reference))
        elif self.random.random() < 0.5:
            ray.cancel(reference)  # this must end only the wait

    def call_from_task(self, handle, seen, timeout):
        seen.record_result(asyncio.run(_method(handle, seen.request, timeout).call_async(seen.request)))

    def call_result(self, handle, seen, timeout):
        seen.record_result(rayrdma.call_result(handle, seen.request.call_id, timeout=timeout))

    def list_calls(self, handle, seen, timeout):
        calls = rayrdma.list_calls(handle, timeout=timeout)
        if all(call.awaits != BLOCKS_THE_ACTOR for call in calls):  # a blocked leader lists uncommitted calls too
            seen.state = {call.id: call.state for call in calls}.get(seen.request.call_id, UNKNOWN)

    def describe_call(self, handle, seen, timeout):
        seen.state = rayrdma.describe_call(handle, seen.request.call_id, variables=True, timeout=timeout).state

    def show_state(self, handle, seen, timeout):
        """Only look. If that changed the leader's state, it would differ from that of the followers."""
        rayrdma.show_state(handle, self.random.choice(["", "tasks", "references"]), timeout=timeout)

    def cancel_call(self, handle, seen, timeout):
        seen.state = rayrdma.cancel_call(handle, seen.request.call_id, timeout=timeout).state


def _method(handle, request, timeout):
    return getattr(handle, request.method).options(call_id=request.call_id, timeout=timeout)


class Collector(Repeater):
    """Fetches and repeats every named call after the faults. That starts the calls that never arrived."""

    def work(self):
        for request in self.run.named_requests:
            for kind in "call_result", self.random.choice(CALLS):
                while not self.observe(kind, request, None):
                    time.sleep(RETRY_DELAY_S)


def check_named_calls(history):
    """N2: each id has one run, whose outcome everybody gets. No lost caller, timeout or restore cancels it."""
    entries = history.ledgers.get(WAITING_LEDGER, [])
    records = defaultdict(list)
    for head, entry in zip(heads_of(entries)[1:], entries, strict=True):
        if entry[0] == "named":
            _, call_id, variant, state, _ = entry
            records[call_id].append((state, variant, head))
    operations = defaultdict(list)
    for operation in history.operations:
        if isinstance(operation.value, Observation):
            operations[operation.value.request.call_id].append(operation)
    for call_id, uses in operations.items():
        lasting = [use for use in uses if use.value.is_final or not may_be_rolled_back(history, use)]
        informed = [use for use in lasting if use.value.state]
        _check_one_run(call_id, records[call_id])
        _check_retention(informed)
        _check_outcomes(informed, records[call_id])
        _check_cancellations(history, uses)


def _check_one_run(call_id, records):
    beginnings = sum(state == WAITING for state, _, _ in records)
    endings = len(records) - beginnings
    require(beginnings <= 1 and endings <= 1, "a named call ran twice", call_id, records)
    require(beginnings <= endings, "a named call never ended", call_id, records)


def _check_retention(uses):
    """Require that an id stays known once a client has seen it. No run lasts until a result expires."""
    first = min((use for use in uses if use.value.state != UNKNOWN), key=lambda use: use.ended, default=None)
    for use in uses:
        if first is not None and first.ended < use.started:
            require(use.value.state != UNKNOWN, "a named call was forgotten", first, use)


def _check_outcomes(uses, records):
    """Compare what each client has seen with the entry that has ended the run."""
    for use in uses:
        seen = use.value
        if seen.state == UNKNOWN:
            continue
        require(records, "a named call was forgotten", use)
        state, variant, head = records[-1]
        if use.kind in CALLS and seen.request.variant != variant:
            require(seen.state == TAKEN, "a named call accepted other arguments", use, records)
        else:
            require(seen.state != TAKEN, "a named call refused its own arguments", use, records)
        if seen.state in ENDINGS:
            require(seen.state == state and seen.head in (None, head), "a named call had two outcomes", use, records)
    by_text = {use.value.cancellation: use for use in uses if use.value.cancellation}
    require(len(by_text) <= 1, "a named call had two outcomes", *by_text.values())


def _check_cancellations(history, uses):
    for use in uses:
        text = use.value.cancellation
        if not text:
            continue
        if ON_REQUEST in text:
            has_cause = any(each.kind == "cancel_call" and each.started < use.ended for each in uses)
        else:
            has_cause = is_forced_cancellation(history, use, text, use.value.request.method == BLOCKER)
        require(has_cause, "a named call was cancelled without a cause", use)
