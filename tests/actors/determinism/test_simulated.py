"""The patches compose with a simulation's virtual clock."""

import pickle
import time
from time import sleep
from time import time as imported_time

import pytest

from rayrdma.replication.serde.digest import digest
from rayrdma.testing import SimulatedCluster
from tests.actors.determinism.machines import START_NS, moment, run


def test_a_command_reads_log_time_and_sleeps_in_virtual_time():
    def body():
        sleep(600)
        time.sleep(600)
        return time.time_ns(), round(imported_time())

    for _ in range(2):
        with SimulatedCluster() as cluster:
            assert run(body) == (START_NS + 1200 * 10**9, START_NS // 10**9 + 1200)
            assert cluster.now == pytest.approx(1200, abs=1)
            assert run(lambda: time.time(), moment(key=b"")) == pytest.approx(time.time(), abs=1)


def test_both_clocks_are_pickled_by_name_and_nothing_leaks():
    before = digest(time.time), pickle.dumps(time.time)
    with SimulatedCluster():
        for function in (time.time, imported_time):
            assert pickle.loads(pickle.dumps(function)) is function
            assert digest(function) == before[0]
    assert time.time is imported_time
    assert (digest(time.time), pickle.dumps(time.time)) == before
