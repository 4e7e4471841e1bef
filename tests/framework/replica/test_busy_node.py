"""A pooled actor is not blamed for the time in which its process waits for a CPU."""

import time
from functools import partialmethod

import pytest

import rayrdma
from rayrdma.framework.common import cpu_wait
from rayrdma.framework.core.pools.member_table import CALL_DEADLINE_S
from rayrdma.framework.core.pools.members import Member

STALL_S = 0.3
CALLS = {
    "direct": lambda ada, bob: ada.audit(),
    "nested": lambda ada, bob: bob.ask(ada),
    "transaction": lambda ada, bob: rayrdma.transaction((ada.audit,), (bob.add, 0)),
}


@rayrdma.replicated(pool="bank")
class Account:
    def __init__(self):
        self.balance = 100

    def add(self, amount):
        self.balance += amount
        return self.balance

    def audit(self):
        self.audited = self.balance

    def ask(self, other):
        other.audit()


@pytest.mark.parametrize("is_starved", [True, False], ids=["waits for a CPU", "is slow"])
@pytest.mark.parametrize("call", CALLS)
def test_only_a_member_that_is_slow_by_itself_leaves_its_pool(world, call, is_starved):
    waits = {}

    def run_slowly(member, run, method, *args):
        if method == "audit":
            time.sleep(STALL_S)
            pid = world.kernel.process.pid
            waits[pid] = waits.get(pid, 0) + is_starved * int(STALL_S * 1e9)
        return run(member, method, *args)

    for name in "call", "run":
        world.linker.patch(Member, name, partialmethod(run_slowly, getattr(Member, name)))
    world.linker.patch(cpu_wait, "run_queue_waits_ns", lambda pid: {"main": waits.get(pid, 0)})
    ada, bob = Account.options(name="ada").remote(), Account.options(name="bob").remote()
    for _ in range(6 if is_starved else 3):
        CALLS[call](ada, bob)
    time.sleep(10)
    assert ada.add(0) == 100
    assert (bool(ada.status().pool), bool(bob.status().pool)) == (is_starved, True)


@pytest.mark.parametrize("is_starved", [True, False], ids=["waits for a CPU", "hangs"])
def test_the_watchdog_kills_only_a_call_that_could_have_run(world, is_starved):
    stalls, call = [2 * CALL_DEADLINE_S], Member.call

    def stall_once(member, method, *args):
        if method == "audit" and stalls:
            time.sleep(stalls.pop())
        return call(member, method, *args)

    world.linker.patch(Member, "call", stall_once)
    world.linker.patch(cpu_wait, "run_queue_waits_ns", lambda pid: {"main": is_starved * int(world.kernel.now * 1e9)})
    ada = Account.options(name="ada").remote()
    ada.audit()
    assert bool(ada.status().pool) == is_starved
