"""Leases are renewed independently of each other, and an outage of the replicas does not count against them."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

import rayrdma
from rayrdma.framework.common import background_failures, scheduler
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.primitives.barriers import PARTY_LEASE_S, Gate
from rayrdma.framework.primitives.lease_renewer import RENEWAL_JOB, LeaseRenewer, Renewal
from rayrdma.framework.primitives.lock_state import Leases
from rayrdma.framework.primitives.queue_state import Items
from rayrdma.model.errors import EnvironmentProblem

pytest_plugins = ["tests.framework.nearby"]
SECOND_NS = 10**9


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)


@pytest.mark.parametrize("blocked", [1, 20])
def test_a_blocked_renewal_does_not_hold_up_the_others(blocked: int) -> None:
    renewals, unblock, calls = LeaseRenewer(), threading.Event(), Counter[str]()

    def renew(holder: str, _: float) -> bool:
        calls[holder] += 1
        return holder == "healthy" or unblock.wait()

    holders = [*map(str, range(blocked)), "healthy"]
    try:
        for holder in holders:
            renewals.begin(holder, Renewal("actor", 0.03, renew))
        wait_until(lambda: calls["healthy"] >= 3)
        assert {calls[holder] for holder in holders[:-1]} == {1}, "a lease has one renewal in flight"
    finally:
        for holder in holders:
            renewals.end(holder)
        unblock.set()
    wait_until(lambda: renewals._job not in scheduler._scheduler._due and all(job.runs for job in renewals._workers))


def test_leases_are_renewed_in_a_process_that_is_out_of_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    renewals, calls, free_threads, start = LeaseRenewer(), [], [], scheduler.start_new_thread
    renewal = Renewal("actor", 0.03, lambda holder, _: calls.append(holder) is None)

    def start_if_free(*args: Any) -> None:
        if not free_threads:
            raise RuntimeError("can't start new thread")
        start(*args)
        free_threads.clear()

    monkeypatch.setattr(scheduler, "_scheduler", scheduler._Scheduler())
    monkeypatch.setattr(scheduler, "start_new_thread", start_if_free)
    with pytest.raises(RuntimeError, match="can't start new thread"):
        renewals.begin("me", renewal)
    free_threads.append("for the scheduler")
    renewals.begin("me", renewal)
    wait_until(lambda: len(calls) >= 3)
    renewals.end("me")


@pytest.mark.parametrize("error", [EnvironmentProblem("the disk is full"), ZeroDivisionError("a bug")])
def test_a_failing_renewal_is_logged_once_and_retried(
    near: None,
    caplog: pytest.LogCaptureFixture,
    error: Exception,
) -> None:
    lock, failures, broken = rayrdma.Lock(lease=0.03), [], threading.Event()
    actor_id = lock._actor._info.spec.origin

    def before(method: str) -> None:
        lock._actor.outages = ((0, time.time_ns() + 600 * SECOND_NS),)  # The lease outlasts a busy machine.
        if method == "renew" and broken.is_set():
            failures.append(method)
            raise error

    lock._actor.before = before
    broken.set()
    with caplog.at_level(logging.WARNING), lock:
        wait_until(lambda: len(failures) >= 3)
        assert background_failures.failures(actor_id) == {RENEWAL_JOB: background_failures.describe(error)}
        broken.clear()
        wait_until(lambda: not background_failures.failures(actor_id))
        broken.set()
        assert sum(str(error) in record.getMessage() for record in caplog.records) == 1
        wait_until(lambda: background_failures.failures(actor_id))
    wait_until(lambda: not background_failures.failures(actor_id))


def test_the_renewals_of_a_stopped_lock_end_silently(near: None) -> None:
    lock = rayrdma.Lock(lease=0.03)

    def before(method: str) -> None:
        if method == "renew":
            raise ActorStopped

    lock._actor.before = before
    lock.acquire()
    wait_until(lambda: not lock._lease_renewer()._held)
    assert not background_failures.failures(lock._actor._info.spec.origin)


def one_item() -> Items:
    items = Items(0)
    items.put(["job"])
    return items


@pytest.mark.parametrize(
    ("state", "grant", "is_held"),
    [
        (lambda: Leases(1), ("acquire_fenced", "log", "me", PARTY_LEASE_S, None, 0), lambda call: call("holders")),
        (one_item, ("lend", "me", PARTY_LEASE_S), lambda call: not call("get", 1)),
        (lambda: Gate(2), ("arrive", "me"), lambda call: call("state")[0]),
    ],
)
def test_an_outage_does_not_count_against_a_lease(state: Any, grant: tuple[Any, ...], is_held: Any) -> None:
    machine = ActorMachine(state())

    def at(seconds: float) -> Callable[..., Any]:
        outages = ((101 * SECOND_NS, 161 * SECOND_NS),) if seconds > 101 else ()
        moment = Moment(int(seconds * SECOND_NS), 0, outages)
        return lambda method, *args: unpack(machine.call(method, pack(args), moment))

    at(100)(*grant)
    assert is_held(at(160 + PARTY_LEASE_S - 0.1))
    assert not is_held(at(160 + PARTY_LEASE_S + 0.1))
