"""The loss of Ray's head without a Redis. `tests.machines.rolling` loses it with one."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.machines import hosts
from tests.machines.hosts import ENVIRONMENT, MACHINES, on_machines, run

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]

LOSES = """
import os, sys, time
import ray
import rayrdma
from rayrdma.system.ray_support.head import head
from tests.framework.bank import Account
from tests.leftovers import wait_for
from tests.machines.callers import on
from tests.machines.hosts import act, tell

def fails(call):
    began = time.monotonic()
    try:
        call()
    except rayrdma.HeadLost:
        return time.monotonic() - began

ray.init(log_to_driver=False, logging_level="error")
sys.excepthook = lambda *error: (sys.__excepthook__(*error), os._exit(1))  # Ray's own would wait for the head
rayrdma.init(storage_path=sys.argv[1])
one = ray.get(ray.remote(num_cpus=0)(lambda: rayrdma.Counter("one", machines=1)).options(**on(0)).remote())
three = Account.options(name="three").remote()
wait_for(lambda: three.status().whole, "all replicas")
assert one.add() == 1
act("exec 0 pkill -9 gcs_server")
wait_for(lambda: not head().is_reachable(), "the head to close its port")  # pkill returns before that
until, longest = time.monotonic() + 6, 0  # a handle looks for a better actor every five seconds
while (began := time.monotonic()) < until:
    ray.get(three.put.remote(1))
    longest = max(longest, time.monotonic() - began)
found = fails(lambda: rayrdma.get_actor("one"))
act("kill 0")
tell([longest, found, fails(one.add), three.put(1)])
os._exit(0)  # Ray would wait for its head
"""
AGAIN = """
import ray
import rayrdma
from rayrdma.framework.api.cluster_status import collect_statuses
from tests.machines.hosts import tell

ray.init(log_to_driver=False, logging_level="error")
tell([sorted((status.name, len(status.machines)) for status in collect_statuses(None) if status.kind != "pool")])
tell([rayrdma.Counter("one", machines=1).add(0), rayrdma.get_actor("three").get()])
"""


def test_callers_hear_that_the_head_is_lost_and_the_next_one_has_what_is_stored(tmp_path: Path) -> None:
    with hosts.machines():
        ((longest, found, called, count),) = run("-c", LOSES, str(tmp_path), machine=1)
        print(f"the longest call took {longest:.2f} s; the errors came after {found:.1f} and {called:.1f} s")
        assert max(longest, found, called) < 30, "Ray itself waits for a minute"
        for machine in "012":
            on_machines("join", machine)
        resume = [MACHINES, "exec", "0", sys.executable, "-m", "rayrdma", "resume", str(tmp_path), "--machines", "3"]
        done = subprocess.run(resume, env=ENVIRONMENT, capture_output=True, text=True)
        expected = "'one' runs\nthe pool 'rayrdma.pool.bank' runs; its actors: three\n"
        assert (done.returncode, done.stdout) == (0, expected), done.stderr
        assert run("-c", AGAIN) == [[[["one", 1], ["three", 3]]], [1, count]]
