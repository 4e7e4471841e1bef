"""The job that resends overdue calls through Ray."""

from __future__ import annotations

import threading
import weakref

from rayrdma.actors.objects.common.background_failures import failures
from rayrdma.actors.objects.refs.ray_calls import InFlightMonitor
from tests.actors.leftovers import wait_for, wait_until_gone


class Answered:
    actor_id, awaits_argument = "actor", False

    def __init__(self) -> None:
        self.looked = threading.Event()

    def resend_overdue(self) -> bool:
        self.looked.set()
        return False


class Failing:
    actor_id, awaits_argument, fails = "failing", False, True

    def resend_overdue(self) -> bool:
        if self.fails:
            raise OSError("no descriptor")
        return False


def test_a_failure_is_reported_and_retried_until_it_is_over() -> None:
    InFlightMonitor(calls := Failing()).watch(calls)
    assert wait_for(lambda: failures("failing"), "the report") == {
        "resending of .remote() calls": "OSError: no descriptor"
    }
    calls.fails = False
    wait_until_gone(lambda: failures("failing"))


def test_it_keeps_nothing_of_a_handle_that_it_has_looked_after() -> None:
    (monitor := InFlightMonitor(calls := Answered())).watch(calls)
    assert calls.looked.wait(60)
    kept = weakref.WeakSet([calls])
    del calls
    wait_until_gone(lambda: len(kept) * ["the calls"])
    assert monitor._pinned is None
