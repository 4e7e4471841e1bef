"""A pool without processes: its members answer as they would alone, and what one does wrong stays with it."""

import pickle
import threading
from collections import Counter
from contextlib import suppress

import pytest
from msgspec.msgpack import decode

import rayrdma
from rayrdma.framework.core.consensus.entries import Batch
from rayrdma.framework.core.consensus.interface import TRANSACTION, UPGRADE, CodeUnavailable, StateTooLarge
from rayrdma.framework.core.executor import member_checks
from rayrdma.framework.core.pools import pool_machine as pools
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.pools.member_calls import COMMANDS_PER_MAINTENANCE, SLOW_CALL_NS
from rayrdma.framework.core.pools.member_table import MAX_MEMBER_BYTES, UNLOAD_AFTER_IDLE_NS, NotHere
from rayrdma.framework.core.pools.members import POOLED_REF_MODULE, Member
from rayrdma.framework.core.pools.pool_machine import (
    CLOSE_POOL,
    CREATE_MEMBER,
    EXPORT_MEMBER,
    FINISH_MOVE,
    GET_MAINTENANCE,
    LOCATE_MEMBER,
    REMOVE_EXPIRED,
    START_MOVE,
    STOP_MEMBER,
    Chores,
    PoolFull,
)
from rayrdma.framework.core.serde import instance
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.context import call_within_pool
from rayrdma.framework.persistence.pool_replay import read_export
from rayrdma.framework.primitives.collections import Count, Entries
from rayrdma.framework.primitives.lock_state import Leases
from rayrdma.model.errors import UsageError
from tests.framework.core.pool_members import SECOND, Led, making, pooled, replica

RAN = Counter()


class Refused(Exception):
    """It can be pickled, but not loaded."""

    def __reduce__(self):
        return int, ("not a number",)


class Account:
    def __init__(self, money=0, knows=POOLED_REF_MODULE):
        self.money, self.things, self.knows = money, [], knows  # in place of handles

    def put(self, amount):
        RAN["put"] += 1
        self.money += amount
        return self.money

    def take(self, amount):
        self.money -= amount
        rayrdma.send(self.put, 0, after=60)
        if self.money < 0:
            raise ValueError("too little")

    def ask(self, other, method, *args):
        return unpack(call_within_pool("other", other, method, pack(args)))

    def pay(self, other, amount, handle=None):
        self.ask(other, "put", amount)
        self.take(amount)

    def keep(self, size):
        self.things.append(bytes(size))

    def lock(self):
        self.things.append(threading.local())

    def try_to(self, other, method, *args):
        with suppress(ValueError):
            self.ask(other, method, *args)

    def copy(self, counter):
        self.money = self.ask(counter, "get")

    def keep_error(self):
        self.things.append(Refused("no", "way"))

    def clear(self):
        self.things = []

    @rayrdma.read
    def get(self, other=None, method="get"):
        return self.money if other is None else self.ask(other, method)

    @rayrdma.read
    def peek(self):
        self.money += 1


def step(*calls):
    return [("other", origin, method, pack(args)) for origin, method, *args in calls]


def chores(led):
    return unpack(led.sessions.read(GET_MAINTENANCE, pack()))


def ticket(call, *args):
    with pytest.raises(NotHere) as refusal:
        call(*args)
    return refusal.value.ticket


def money(sessions, *origins):
    return [unpack(sessions.read(f"get@{origin}", pack())) for origin in origins]


@pytest.fixture
def led():
    return Led()


@pytest.mark.parametrize("by", ["together", "a method"])
def test_a_step_changes_and_sends_all_or_nothing(led, by):
    a, b = led.make(Account(10)), led.make(Account())
    led.call(b, "put", 1)

    def pay(amount):
        if by == "together":
            return led.ask(TRANSACTION, step((b, "put", amount), (a, "take", amount)))
        return led.call(a, "pay", b, amount)

    with pytest.raises(ValueError, match="too little"):
        pay(11)
    assert (money(led.sessions, a, b), led.pool.outboxes) == ([10, 1], {})
    pay(4)
    assert (money(led.sessions, a, b), led.pool.outboxes[a].pending_count) == ([6, 5], 1)
    assert money(led.follower(), a, b) == [6, 5]


def test_a_method_that_is_alone_keeps_what_it_did_before_it_raised_unless_it_is_atomic(led):
    plain, atomic, other = led.make(Account()), led.make(Account(), atomic=True), led.make(Account())
    for origin in plain, atomic:
        led.call(origin, "put", 1)
        with pytest.raises(ValueError, match="too little"):
            led.call(origin, "take", 3)
        with pytest.raises(ValueError, match="too little"):
            led.call(origin, "pay", other, 9)  # which goes back, and repeats the calls before
    assert money(led.sessions, plain, atomic, other) == [-2, 1, 0]
    assert [*led.pool.outboxes] == [plain]


def test_a_member_needs_no_full_dictionary_of_attributes(led):
    account = led.make(Account())
    led.call(account, "put", 1)
    assert len(vars(led.pool.loaded[account])) < 30


def test_what_a_step_can_not_do_is_refused(led):
    a, b = led.make(Account(1)), led.make(Account(2))
    with pytest.raises(UsageError, match=r"^'other' is not in the pool of this transaction: .*rayrdma\.send"):
        led.call(a, "ask", "0" * 16, "put", 1)
    with pytest.raises(UsageError, match="is not in the pool of this transaction"):
        led.call(led.make(Account(knows=None)), "ask", b, "put", 1)
    with pytest.raises(UsageError, match="cannot be called while one of its methods is running"):
        led.call(a, "ask", b, "ask", a, "put", 1)
    with pytest.raises(UsageError, match=r"things\[0\] cannot be copied"):
        led.ask(TRANSACTION, step((a, "put", 5), (b, "lock")))
    with pytest.raises(UsageError, match=r"a read-only method cannot call clear"):
        led.read(a, "get", b, "clear")
    with pytest.raises(UsageError, match=r"Account\.peek is read-only but changes Account\.money"):
        led.read(a, "peek")
    assert (led.read(a, "get", b), money(led.sessions, a, b)) == (2, [1, 2])


def test_a_refused_call_of_a_neighbour_is_no_step_when_it_is_repeated(led):
    a, b, other = led.make(Account(knows=None)), led.make(Account()), led.make(Account())
    led.call(a, "try_to", b, "put", 1)
    with pytest.raises(ValueError, match="too little"):
        led.call(a, "pay", b, 1, POOLED_REF_MODULE)
    led.call(other, "put", 7)
    late = replica()
    late.restore(led.sessions.snapshot())
    assert money(late, a, b, other) == [0, 0, 7]


def test_an_atomic_neighbour_changes_nothing_if_its_exception_is_caught(led):
    a, atomic, third = led.make(Account()), led.make(Account(5), atomic=True), led.make(Account())
    led.ask(TRANSACTION, step((atomic, "put", 1), (a, "try_to", atomic, "take", 9)))
    assert (money(led.sessions, atomic), led.pool.outboxes) == ([6], {})
    with pytest.raises(ValueError, match="too little"):  # it has changed a third one, so all is taken back
        led.call(a, "try_to", atomic, "pay", third, 9)
    assert money(led.sessions, atomic, third) == [6, 0]


def test_a_state_that_can_not_be_loaded_is_refused_and_no_step_is_left_half_done(led):
    a, b = led.make(Account(5)), led.make(Account(5))
    with pytest.raises(UsageError, match=r"^Account\.keep_error was not executed, because Account\.things\[0\] can"):
        led.call(a, "keep_error")
    led.sessions.savepoint = lambda *call: None  # as if the call were not among those that are checked
    led.call(a, "keep_error")
    led.sessions.snapshot()
    with pytest.raises(ValueError, match="too little"):
        led.call(a, "pay", b, 100)
    assert money(led.sessions, a, b) == money(led.follower(), a, b) == [5, 5]


def test_a_transaction_sees_the_earlier_calls_of_its_batch_and_stopped_members_are_unloaded(led):
    a, counter = led.make(Account()), led.make(Count(), ready_made=True)
    led.decide(led.command(f"add@{counter}", 8, None), led.command(f"copy@{a}", counter))
    assert money(led.sessions, a) == money(led.follower(), a) == [8]
    for origin in a, counter:
        led.ask(STOP_MEMBER, origin)
    assert not led.pool.loaded


def test_a_step_that_reaches_a_suspect_is_refused(led):
    a, b = led.make(Account(1)), led.make(Account(), name="b")
    led.pool.markers.mark_suspect(b, "put has not ended")
    RAN.clear()
    with pytest.raises(UsageError, match=r"^'b' is not in the pool of this transaction"):
        led.call(a, "pay", b, 1)
    assert not RAN


def test_a_call_that_unloads_its_own_idle_member_is_checked_on_the_reloaded_one(led):
    a = led.make(Account(32))
    for _ in range(32):
        led.time += 100 * SECOND
        led.call(a, "take", 1)
    assert (led.sessions.findings, money(led.follower(), a)) == ({}, [0])


def test_a_restore_pickles_no_member_of_a_users_class(led, monkeypatch):
    a = led.make(Account())
    led.call(a, "put", 3)
    restoring, late = replica(), replica()
    restoring.machine.may_pickle = False
    monkeypatch.setattr(instance, "dump_state", None)
    for slot, batch in enumerate(led.log, 1):
        restoring.apply(slot, batch)
    late.restore(restoring.snapshot())
    assert money(late, a) == [3]


def test_a_name_has_one_member_and_a_class_goes_with_its_last_one(led):
    first = led.make(Account(1), name="a")
    led.make(Account(2), name="a")
    assert ([*led.pool.records], len(led.pool.classes), led.ask(CLOSE_POOL)) == ([first], 1, False)
    led.ask(STOP_MEMBER, first)
    assert (led.ask(LOCATE_MEMBER, first), led.pool.classes, led.pool.size, led.ask(CLOSE_POOL)) == (False, {}, 0, True)
    with pytest.raises(NotHere):
        led.make(Account())


def test_a_suspect_is_moved_in_place_of_its_call_which_nobody_runs(led):
    a, b = led.make(Account()), led.make(Account())
    led.pool.markers.mark_suspect(a, "put has ended its process")
    RAN.clear()
    answers = led.decide(*(led.command(f"put@{origin}", 1) for origin in (a, b, a)))
    tickets = [ticket(unpack, answer) for answer in answers[::2]]
    assert (tickets, RAN["put"], led.ask(LOCATE_MEMBER, a)) == ([1, 2], 2, ""), "only b's call runs, and its trial"
    assert led.follower().machine.records[a].leaves == "put has ended its process"
    assert led.ask(FINISH_MOVE, a, b"home")
    assert (led.ask(LOCATE_MEMBER, a), ticket(led.call, a, "put", 1)) == (b"home", 3)
    assert not led.ask(CLOSE_POOL)


def test_what_ends_the_leader_is_not_in_the_log():
    class Killed(BaseException):
        pass

    class Deadly(ExecutionMarkers):
        def start_call(self, origin, method, seconds, arguments=b"", is_committed=False):
            if method == "clear":
                raise Killed

    led = Led(notes=Deadly())
    origin, log = led.make(Account()), [*led.log]
    with pytest.raises(Killed):
        led.call(origin, "clear")
    assert led.log == log


def test_a_member_that_is_slow_again_and_again_is_moved():
    ticks = iter(range(0, 1 << 60, SLOW_CALL_NS + 1))
    led = Led(clock=lambda: next(ticks))
    origin = led.make(Account())
    assert [led.call(origin, "put", 1) for _ in range(3)] == [1, 2, 3]
    with pytest.raises(NotHere):
        led.call(origin, "put", 1)
    assert led.pool.records[origin].leaves == "put takes 0.10 s"


@pytest.mark.slow
def test_a_member_that_grows_faster_than_it_moves_is_frozen_with_what_was_acknowledged(led, monkeypatch):
    monkeypatch.setattr(member_checks, "MAX_OUTGROWN_BYTES", 2 * MAX_MEMBER_BYTES)
    own, entries = led.make(Account()), led.make(Entries(), ready_made=True)
    for origin, method, argument in (own, "keep", MAX_MEMBER_BYTES // 3), (entries, "update", None):
        with pytest.raises(NotHere):  # noqa: PT012
            for answered in range(16):
                led.call(origin, method, argument or {answered: bytes(MAX_MEMBER_BYTES // 3)})
        for sessions in led.sessions, led.follower():
            record, _ = read_export(unpack(sessions.read(EXPORT_MEMBER, pack((origin,)))))
            value = pickle.loads(record.state)
            assert len(value.things if origin == own else value.entries) == answered > 3


@pytest.fixture
def pickles(monkeypatch):
    """The size of each pickle that a pool has made of a member."""
    sizes, pickled = [], Member.pickled
    monkeypatch.setattr(Member, "pickled", lambda member: sizes.append(len(state := pickled(member))) or state)
    return sizes


def test_large_integers_that_are_not_sizes_do_not_each_cause_a_check(led, pickles):
    origin = led.make(Account(knows=b""), state_bytes=1 << 20)
    for amount in range(10**6, 10**6 + 200):
        led.call(origin, "put", amount)
    assert len(pickles) < 30
    for _ in range(10):
        led.call(origin, "keep", 100_000)
    with pytest.raises(StateTooLarge):
        led.call(origin, "keep", 100_000)


def test_a_member_that_grows_by_its_arguments_is_not_pickled_far_beyond_the_limit(led, pickles):
    origin = led.make(Entries(), ready_made=True)
    for key in range(100):
        led.call(origin, "update", {key: bytes(120_000)})
        if origin in led.pool.outgrown:  # the pool controller would freeze it now
            break
    assert MAX_MEMBER_BYTES < max(pickles) < 1.3 * MAX_MEMBER_BYTES


def test_a_small_member_is_still_checked_after_a_large_argument_has_started_its_move(led):
    origin = led.make(Account(knows=b""))
    with pytest.raises(TypeError):
        led.call(origin, "put", bytes(MAX_MEMBER_BYTES))
    assert origin in led.pool.outgrown
    with pytest.raises(UsageError, match="was not executed"):
        led.call(origin, "lock")


def test_a_member_that_cannot_be_pickled_is_not_frozen(led):
    origin = led.make(Account())
    led.call(origin, "put", 1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(led.sessions, "savepoint", lambda *args: None)
        led.call(origin, "lock")
    with pytest.raises(UsageError, match=r"cannot leave its pool, because .* cannot be copied"):
        led.ask(START_MOVE, origin, "a test")
    assert led.ask(LOCATE_MEMBER, origin) is True


def test_limits_refuse_what_grows_and_nothing_else(led):
    limited, free = led.make(Account(), state_bytes=1_000), led.make(Entries(), ready_made=True)
    led.call(limited, "keep", 600)
    with pytest.raises(StateTooLarge, match="the limit is 1000"):
        led.call(limited, "keep", 600)
    led.call(free, "update", {1: bytes(500)})
    led.sessions.measure()
    led.most = led.pool.size
    for refused in (lambda: led.call(free, "update", {2: "more"}), lambda: led.make(Count())):
        with pytest.raises(StateTooLarge):
            refused()
    assert len(led.call(free, "pop", 1)) == 500


def test_what_can_not_be_pickled_stays_with_its_member(led):
    a, b = led.make(Account()), led.make(Account(7))
    with pytest.raises(UsageError, match=r"^Account\.lock was not executed, because Account\.things\[0\] cannot be"):
        led.call(a, "lock")
    led.sessions.savepoint = lambda *call: None  # as if the call were not among those that are checked
    led.call(a, "lock")
    led.call(a, "put", 3)
    late = replica()
    late.restore(led.sessions.snapshot())
    assert money(late, a, b) == [3, 7]


def test_a_replica_that_can_not_load_a_member_goes_on_and_loses_nothing_of_it(led):
    a, counter = led.make(Account(knows=None)), led.make(Count(), ready_made=True)
    for _ in range(2):
        led.call(a, "put", 2)
        led.call(counter, "add", 1, None)

    def load(code, alone):
        if b"Account" in code:
            raise ModuleNotFoundError("No module named 'bank'")
        return pickle.loads(code)

    lacking, late = led.follower(load=load), replica()
    assert money(lacking, counter) == [2]
    late.restore(lacking.snapshot())
    assert money(late, a, counter) == [4, 2]
    led.ask(TRANSACTION, step((counter, "add", 1, None), (a, "put", 1)))
    with pytest.raises(CodeUnavailable, match="No module named 'bank'"):  # half a step would be another state
        led.follower(load=load)


def test_ttl_counts_from_the_last_call_and_waits_for_messages_and_leases(led):
    called, idle, sender = (led.make(Account(5), ttl=10.0) for _ in range(3))
    lock = led.make(Leases(1), ready_made=True, ttl=10.0)
    led.call(sender, "take", 1)
    led.call(lock, "acquire", "me", 20.0, None)
    led.time += 9 * SECOND
    led.call(called, "put", 1)
    led.time += SECOND
    assert [*decode(chores(led), type=Chores).expired] == [idle]
    assert (led.ask(REMOVE_EXPIRED, [idle, called], []), led.ask(LOCATE_MEMBER, idle)) == (1, False)
    led.time += 10 * SECOND
    for origin, call in (called, ("put", 1)), (lock, ("holders",)):
        assert ticket(led.call, origin, *call) == 0
    assert [*led.follower().machine.records] == [sender]


def test_an_outage_counts_neither_against_a_ttl_nor_against_the_leases_that_extend_it(led):
    idle, lock = led.make(Account(5), ttl=10.0), led.make(Leases(1), ready_made=True, ttl=10.0)
    led.call(lock, "acquire", "me", 20.0, None)
    led.time += 104 * SECOND
    led.log.append(Batch(led.time, 0, (), outage_ns=100 * SECOND))
    led.sessions.apply(len(led.log), led.log[-1])
    assert decode(chores(led), type=Chores) == Chores(2, {}, [], [], {}, seconds=6.0)
    assert led.ask(REMOVE_EXPIRED, [idle], []) == 0
    led.time += 6 * SECOND
    assert [*decode(chores(led), type=Chores).expired] == [idle]
    led.time += 10 * SECOND
    assert [*decode(chores(led), type=Chores).expired] == [idle, lock]


def test_a_neighbours_read_counts_as_a_call(led):
    reader, read = led.make(Account()), led.make(Account(5), ttl=10.0)
    led.time += 9 * SECOND
    assert led.read(reader, "get", read) == 5
    led.time += 2 * SECOND
    expected = Chores(2, {}, [read], [], {}, seconds=-1.0)  # the log does not know of the read yet
    assert (decode(chores(led), type=Chores), led.ask(LOCATE_MEMBER, read)) == (expected, True)
    led.time += 10 * SECOND
    assert [*decode(chores(led), type=Chores).expired] == [read]


def test_a_full_pool_says_when_it_has_room(led, monkeypatch):
    monkeypatch.setattr(pools, "MAX_POOL_MEMBERS", 2)
    led.make(Count(), name="there")
    led.make(Count(), ttl=7.0)
    with pytest.raises(
        PoolFull, match="this pool has reached its limit of 2 actors; create new ones with another pool="
    ) as full:
        led.make(Count())
    assert (full.value.seconds, bool(led.ask(CREATE_MEMBER, *making(Count(), name="there")[1]))) == (7.0, True)


def test_an_upgrade_is_one_members_and_changes_nothing_if_it_raises(led):
    class Cents:
        @classmethod
        def migrate(cls, old):
            new = cls()
            new.cents = 100 // old["money"]
            return new

        def get(self):
            return self.cents

    a, b = led.make(Account(4)), led.make(Account(0))
    led.call(a, UPGRADE, pooled(Cents))
    with pytest.raises(ZeroDivisionError):
        led.call(b, UPGRADE, pooled(Cents))
    late = replica()
    late.restore(led.follower().snapshot())
    assert (led.call(a, "get"), late.machine.load_member(a).value.cents, money(late, b)) == (25, 25, [0])
    with pytest.raises(RuntimeError, match="get is no longer read-only after an upgrade"):
        led.read(a, "get")


def test_idle_members_are_only_records_and_wake_as_they_were(led):
    idle, busy = led.make(Account()), led.make(Account())
    led.call(idle, "put", 3)
    led.time += UNLOAD_AFTER_IDLE_NS + 1
    for _ in range(3 * COMMANDS_PER_MAINTENANCE):
        led.call(busy, "put", 1)
    assert ([*led.pool.loaded], led.call(idle, "put", 1)) == ([busy], 4)


def test_who_waits_is_looked_at_only_when_its_member_has_changed(led):
    a, b, reads_others = led.make(Account()), led.make(Account(knows=None)), led.make(Account())
    led.sessions.touched()
    led.call(a, "put", 1)
    touched = led.sessions.touched()
    assert [touched(f"get@{origin}") for origin in (a, b, reads_others)] == [True, False, True]
