"""A call that uses a value of its process is flagged, even if it gets the value without any unknown call."""

import datetime
import functools
import logging
import os
import random
import time
import uuid

import numpy as np
import pytest

from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.determinism.install import installed
from rayrdma.framework.watch.hook import ProfileHook
from tests.framework.corpus.values import INSTANCE_ID
from tests.framework.watch.test_hook import actor_for, has_state

STARTED = time.time()
WORKER = f"worker-{os.getpid()}"
LABELS = {"worker": WORKER}
OPENING = datetime.time(9).hour
logger = logging.getLogger(f"worker-{os.getpid()}")


@functools.cache
def secret():
    return uuid.uuid4()


@functools.cache
def secret_text():
    return str(secret())


@functools.cache
def cached_salt():
    return random.random()


@functools.lru_cache
def first_use():
    return time.time()


@functools.cache
def seeded_weights():
    return np.random.default_rng(0).random(3)


@functools.cache
def model():
    started = time.time()
    logger.info("loaded in %s s", time.time() - started)
    return np.ones(3)


def only_logs(n):
    logger.info(
        "%s has run for %s s",
        WORKER,
        time.time() - STARTED,
    )
    return n


FLAGGED = {
    "clock_at_import": lambda n: time.time() - STARTED,
    "derived_at_import": lambda n: LABELS["worker"],
    "imported": lambda n: INSTANCE_ID,
    "cached_uuid": lambda n: secret(),
    "cached_twice": lambda n: secret_text(),
    "cache_in_its_name": lambda n: cached_salt(),
    "cached_time": lambda n: first_use(),
    "numpy_clock": lambda n: np.datetime64("now"),
}
REPLAYED = {
    "only_logs": only_logs,
    "time_of_day": lambda n: OPENING,
    "seeded": lambda n: seeded_weights().sum(),
    "timed_load": lambda n: model().sum(),
    "numpy_date": lambda n: np.datetime64("2030-01-01"),
}


@pytest.mark.versions
@pytest.mark.parametrize("name", FLAGGED | REPLAYED)
def test_a_value_of_the_process_flags_each_call_that_may_keep_it(name):
    with installed():
        for _ in range(2):  # the second leader finds the caches filled
            leader, states = actor_for((FLAGGED | REPLAYED)[name]), []
            for n in 1, 0, 1:
                leader.ask("call", n)
                states.append(has_state(leader))
            assert states == [name in FLAGGED, False, name in FLAGGED]
            assert not leader.sessions.findings, "the hook must see it, and not a trial"


class Stamp:
    def set(self):
        self.at = STARTED


def test_a_method_that_only_computes_with_such_a_value_is_watched():
    stamp, watch = Stamp(), ProfileHook(execution := Execution())
    stamp.at = 0
    watch.run(Stamp, stamp.set, (), {})
    assert not watch.undo_changes()
    assert execution.effect == "uses the global STARTED, which each process computes at import"


def test_a_set_of_integers_pops_another_element_after_a_restore():
    """That is why ``set.pop`` is unknown, whatever the elements."""
    live = {0, 1, 2}
    live.add(live.pop())
    restored = {*[*live]}
    assert live.pop() != restored.pop()
