"""A pool under any schedule: leaders that change, commands that come again, snapshots, steps, moves and ends.

Each member has a model, which is the plain object. What the log answers is held against that.
"""

import pickle
import random
from copy import deepcopy
from pathlib import Path
from types import SimpleNamespace

import pytest

from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open
from rayrdma.framework.core.consensus.interface import REFUSE, TRANSACTION
from rayrdma.framework.core.executor import member_checks, pooled
from rayrdma.framework.core.executor.factory import NO_HOST
from rayrdma.framework.core.pools import member_calls, member_table, members, pool_machine
from rayrdma.framework.core.pools.pool_machine import CREATE_MEMBER, STOP_MEMBER
from rayrdma.framework.core.serde.calls import error_in, pack, unpack
from rayrdma.framework.core.state_machine import unit
from rayrdma.framework.core.state_machine.context import call_within_pool
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.model.errors import UsageError
from tests.framework.core.pool_members import ROOMY, Led, making
from tests.mutation import rejecting_missing_names
from tests.schedules import schedules


class Purse:
    def __init__(self):
        self.coins = 3

    def add(self, amount):
        self.coins += amount
        if self.coins < 0:
            raise ValueError
        return self.coins

    def pay(self, other, amount, handle):
        call_within_pool("other", other, "add", pack((amount,)))
        return self.add(-amount)


class World:
    def __init__(self, seed, names=None):
        self.rng, self.names = random.Random(seed), SimpleNamespace(**(names or vars(pooled)))
        self.log, self.model, self.atomic, self.left, self.number = [], {}, set(), {}, 0
        self.replicas = [self.replica() for _ in range(2)]
        self.leader = self.replicas[0]
        self.session = self.decide([Open("caller")])[0].session

    def replica(self):
        machine = self.names.Pool(lambda code, alone: Purse, lambda: False)
        sessions = self.names.PoolExecutor(machine, 9, MemorySet(0, (0,)), 1 << 20, 1 << 20, NO_HOST)
        return SimpleNamespace(sessions=sessions, pool=machine, applied=0)

    def catch_up(self, one):
        while one.applied < len(self.log):
            one.applied += 1
            one.sessions.apply(one.applied, self.log[one.applied - 1])
        assert not one.sessions.has_diverged, "P1: a replica does not reproduce the leader's calls"

    def execute(self, requests):
        slot = self.leader.applied = len(self.log) + 1
        return self.leader.sessions.prepare(slot, Batch(slot, 0, tuple(requests), 0, NO_HOST.key), ROOMY)

    def decide(self, requests):
        if self.rng.random() < 0.15:  # another replica takes over
            if self.rng.random() < 0.5:  # the old leader has executed the requests in vain, so it restarts
                self.execute(requests)
                self.replicas[self.replicas.index(self.leader)] = self.replica()
            self.leader = self.rng.choice(self.replicas)
            self.catch_up(self.leader)
            self.leader.sessions.begin_term()
        batch, answers = self.execute(requests)
        self.log.append(batch)
        return answers

    def some_call(self):
        rng, known = self.rng, [*self.model, *self.left]
        kind = rng.choices(["make", "add", "pay", "together", "stop"], [2, 6, 4, 3, 0.3])[0] if known else "make"
        if kind == "make":
            atomic = rng.random() < 0.3
            origin, arguments = making(Purse(), atomic=atomic)
            return CREATE_MEMBER, arguments, (origin, atomic)
        a, b, amount = rng.choice(known), rng.choice(known), rng.randint(-3, 4)
        if kind == "together":
            return TRANSACTION, ([("", a, "add", pack((amount,))), ("", b, "add", pack((-amount,)))],), (a, b, amount)
        if kind == "stop":
            return STOP_MEMBER, (a,), (a,)
        return (
            (f"add@{a}", (amount,), (a, amount))
            if kind == "add"
            else (f"pay@{a}", (b, amount, members.POOLED_REF_MODULE), (a, b, amount))
        )

    def expected(self, method, a, *rest):
        """What a call returns, or None if it raises. The model goes on with it."""
        if method == CREATE_MEMBER:
            self.model[a] = Purse()
            self.atomic |= {a} if rest[0] else set()
            return "made"
        if method == STOP_MEMBER:
            return "stopped" if self.model.pop(a, None) else None
        before = deepcopy(self.model)
        try:
            if method.startswith("add"):
                return self.model[a].add(*rest)
            b, amount = rest
            if method == TRANSACTION:
                return [self.model[a].add(amount), self.model[b].add(-amount)]
            if a != b and a in self.model:
                self.model[b].add(amount)
                return self.model[a].add(-amount)
        except (KeyError, ValueError):
            if a in self.atomic or not method.startswith("add"):
                self.model = before
        return None

    def calls(self):
        calls = [self.some_call() for _ in range(self.rng.randint(1, 3))]
        first, self.number = self.number + 1, self.number + len(calls)
        commands = [Command(self.session, n, first, call[0], pack(call[1])) for n, call in enumerate(calls, first)]
        answers, batch = self.decide(commands), self.log[-1]
        suspects = {*self.leader.pool.markers.suspects}
        if self.rng.random() < 0.2:
            for first, again in zip(answers, self.decide(commands), strict=True):
                deferred = b"was executed" in again
                assert deferred or error_in(first) == error_in(again), (
                    "P2: a command that came again has another answer"
                )
                assert deferred or error_in(first) or first == again, "P2: a command that came again has another answer"
        for (method, _, meant), decided, answer in zip(calls, batch.requests, answers, strict=True):
            lacks_member = method == TRANSACTION and not {*meant[:2]} <= self.model.keys()
            assert decided.method != REFUSE or lacks_member, "P1: a call is refused for no reason"
            if decided.method.startswith("pay") and meant[1] in suspects:  # the transaction is rolled back
                expected = None
            elif decided.method == pool_machine.START_MOVE:
                origin = unpack(decided.arguments)[0][0]
                self.left |= {origin: self.model.pop(origin)} if origin in self.model else {}
                expected = None
            else:
                expected = self.expected(method, *meant)
            assert outcome(method, answer) == expected, f"P1: {method} {meant} is answered as it would not be alone"

    def run(self):
        rng = self.rng
        for _ in range(25):
            self.calls()
            one, event = rng.choice(self.replicas), rng.randrange(12)
            if event == 0 and self.model:
                one.pool.markers.mark_suspect(rng.choice([*self.model]), "it is suspect")
            elif event == 1:
                self.catch_up(one)
            elif event == 2:
                late = self.replica()
                late.sessions.restore(one.sessions.snapshot())
                late.applied = one.applied
                self.replicas.append(late)
        for one in self.replicas:
            self.catch_up(one)
            late = self.replica()
            late.sessions.restore(one.sessions.snapshot())
            assert {*late.pool.records} == {*self.model, *self.left}, "P1: a member is lost, or has come back"
            for origin, plain in (self.model | self.left).items():
                late.pool.records[origin].leaves = ""
                why = "P2: a member that has left was changed" if origin in self.left else "P1: a replica differs"
                assert late.pool.load_member(origin).value.coins == plain.coins, why


def outcome(method, answer):
    try:
        said = unpack(answer)
    except (ValueError, RuntimeError, pickle.PickleError):
        return None
    return {CREATE_MEMBER: "made", STOP_MEMBER: "stopped"}.get(method) or (
        [*map(unpack, said)] if method == TRANSACTION else said
    )


@pytest.mark.slow
def test_members_answer_as_they_would_alone():
    for seed in schedules(300):
        World(seed).run()


def test_a_transaction_that_fails_early_adds_no_outcome_to_deferred_calls():
    leader = Led()
    purse, follower = leader.make(Purse()), leader.follower()
    follower.machine.markers.mark_suspect(purse, "it is suspect")
    leader.call(purse, "add", 1)
    with pytest.raises(UsageError, match="not in the pool"):
        leader.ask(TRANSACTION, [("", origin, "add", pack((1,))) for origin in ("stopped", purse)])
    for slot, batch in [*enumerate(leader.log, 1)][-2:]:
        follower.apply(slot, batch)
    assert (follower.machine.load_member(purse).value.coins, follower.has_diverged) == (4, False)


@pytest.mark.sampled
@pytest.mark.parametrize("mistake", read_patches(Path(__file__).with_name("pool.diff")), ids=lambda each: each.name)
def test_a_mistake_is_caught(mistake):
    names = mutate(
        pooled,
        mistake.name,
        mistake.edits,
        {},
        parts=(unit, members, member_table, member_calls, pool_machine, member_checks),
    )
    with rejecting_missing_names(), pytest.raises(AssertionError, match=mistake.told_by):  # noqa: PT012
        for seed in range(2_000):
            World(seed, names).run()
