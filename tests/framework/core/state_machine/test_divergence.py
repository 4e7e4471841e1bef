"""When a follower cannot reproduce a call, it names the nondeterministic method."""

import os
import pickle
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from rayrdma.framework.core.consensus.entries import Audit, Outcome
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.state_machine.verifier import Verifier
from rayrdma.version import DIGEST_FORMAT
from tests.framework.core.pool_members import LedActor
from tests.framework.core.state_machine.test_actor_machine import Account

DIFFERS = "produces a different state than it did originally"


def difference(follower):
    return follower.verifier.differences[""]


def test_a_method_that_reads_a_real_clock_is_named_by_its_trial():
    warnings = []
    leader = LedActor(Account, host=Host(warn=warnings.append))
    for call in ("put", 1), ("draw",), ("when",), ("clock",), ("put", 2):
        leader.ask(*call)
    assert warnings == [
        "Account.clock leaves a different state when it is repeated on a copy, or calls steps differently, so it "
        "depends on the order of a set, on an object's address, or on a cache that should be in self; "
        "from now on only the leader runs it, and each call copies the state; move that work into a function with "
        "@rayrdma.step"
    ]
    follower = leader.follower()
    assert leader.machine.value.balance == 3, "a trial runs on a copy"
    assert (follower.has_diverged, follower.machine.digest()) == (False, leader.machine.digest())


def test_a_method_that_has_had_no_trial_is_named_by_a_follower():
    leader = LedActor(Account)
    leader.sessions.savepoint = lambda *call: None
    for call in ("put", 1), ("draw",), ("when",):
        leader.ask(*call)
    assert not leader.follower().has_diverged
    for call in ("clock",), ("put", 2):
        leader.ask(*call)
    found = difference(leader.follower())
    assert (found.text, found.suspects) == (f"replaying Account.clock {DIFFERS}", (("Account.clock",),))


def test_an_audit_names_every_method_since_the_last_digest():
    leader = LedActor(Account)
    leader.sessions.savepoint = lambda *call: None
    leader.ask("draw")
    leader.sessions._digest_if_tiny = lambda *_: 0
    leader.sessions._budget.available_ns = leader.sessions._budget.spare_ns = float("inf")
    for call in ("put", 1), ("clock",):
        leader.ask(*call)
    assert not leader.follower().has_diverged
    leader.sessions._budget.refill()
    leader.decide(Audit(""))
    assert difference(leader.follower()).text == f"replaying Account.put or Account.clock {DIFFERS}"


def test_each_write_to_a_tiny_state_has_a_digest_and_none_to_one_that_has_outgrown_that():
    leader = LedActor(Tally)
    leader.sessions._budget.available_ns = leader.sessions._budget.spare_ns = float("inf")
    for _ in range(9):
        leader.ask("add", 1)
    assert all(batch.outcomes[0].state for batch in leader.log[1:])
    leader.machine.value.table = {number: [number] for number in range(100)}
    for _ in range(2):
        leader.ask("add", 1)
    assert not leader.log[-1].outcomes[0].state


class Tally:
    def __init__(self, entries=0):
        self.total = 0
        self.table = {str(number): number for number in range(entries)}

    def add(self, amount):
        self.total += amount


@pytest.mark.sampled
@pytest.mark.parametrize("per_second", [5, 100, 200])
def test_a_steady_caller_causes_few_digests_per_second(per_second):
    leader = LedActor(lambda: Tally(200), host=Host(is_unlimited=True))
    for _ in range(2000):
        leader.time += 10**9 // per_second
        leader.ask("add", 1)
    digested = [bool(batch.outcomes[0].state) for batch in leader.log[1:]]
    assert all(digested[:200])
    assert 5 <= sum(digested[-per_second:]) <= 22


def test_every_call_of_a_quiet_actor_with_many_values_gets_a_digest():
    leader = LedActor(partial(Tally, entries=500))
    for _ in range(60):
        leader.time += 10**9
        leader.ask("add", 1)
    assert all(batch.outcomes[0].state for batch in leader.log[1:])


LEAD = """
leader = LedActor(Account)
for call in ("put", 1), ("spread", "abcdefghijklmnop"), ("put", 2):
    leader.ask(*call)
sys.stdout.buffer.write(pickle.dumps(leader.log))
"""
FOLLOW = """
leader = LedActor(Account)
leader.log = pickle.load(sys.stdin.buffer)
sys.stdout.buffer.write(pickle.dumps([each.text for each in leader.follower().verifier.differences.values()]))
"""
PRELUDE = """
import pickle, sys
from tests.framework.core.pool_members import LedActor
from tests.framework.core.state_machine.test_actor_machine import Account
Account.spread = lambda self, words: self.seen.update(dict.fromkeys(set(words), 0))
"""


def run(script, hash_seed, stdin=b""):
    command, env = [sys.executable, "-c", PRELUDE + script], os.environ | {"PYTHONHASHSEED": hash_seed}
    root = Path(__file__).parents[4]
    return subprocess.run(command, input=stdin, env=env, cwd=root, capture_output=True, check=True).stdout


@pytest.mark.slow
def test_a_method_that_differs_between_processes_is_named():
    log = run(LEAD, "1")
    assert pickle.loads(run(FOLLOW, "1", log)) == []
    assert pickle.loads(run(FOLLOW, "2", log)) == [f"replaying Account.spread {DIFFERS}"]


@pytest.mark.parametrize("is_known", [False, True], ids=["undetected", "detected"])
def test_a_transaction_is_not_the_only_suspect_for_a_difference_that_it_spreads(is_known):
    verifier, faulty, transfer = Verifier(), ("Account.clock",), ("Account.move",)
    verifier.record_call(["a"], faulty)
    if is_known:
        verifier.check_digest("a", Outcome(state=1, format=DIGEST_FORMAT), lambda: 2, 1)
        verifier.forget_calls(["a"])
    verifier.record_call(["a", "b"], transfer)
    verifier.check_digest("b", Outcome(state=1, format=DIGEST_FORMAT), lambda: 2, 2)
    assert verifier.differences["b"].suspects == (faulty, transfer)
