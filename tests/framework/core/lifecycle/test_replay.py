"""G1: a replay that differs from the acknowledged execution is reported, and no other replay is."""

import sys
from itertools import count
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest
from msgspec.structs import replace

from rayrdma.framework.core.consensus.entries import Audit, Batch, Command, MemorySet, Open, Outcome
from rayrdma.framework.core.consensus.interface import HUGE_SNAPSHOT_BYTES
from rayrdma.framework.core.consensus.sessions import POSITIONS_PER_SLOT
from rayrdma.framework.core.executor import auditor, executor, factory, follower, stand_alone, trial_schedule
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.lifecycle import replay
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine import outcomes, verifier
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX, Message, Receive
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.version import FORMAT
from tests.mutation import rejecting_missing_names

LIBRARY = SimpleNamespace(function=None)
LARGE_BYTES = HUGE_SNAPSHOT_BYTES


class Ledger:
    def __init__(self):
        self.rows = []

    def keep(self, really=True):
        self.rows.append(really and LIBRARY.function())

    def show(self):
        return LIBRARY.function()

    def grow(self):
        self.rows.append(bytes(LARGE_BYTES))

    def ignore(self, padding):
        pass

    def outgrow_tiny(self):
        self.rows.append(bytes(2000))


def gone():
    raise AttributeError("gone")


def started(create_sessions=factory.create_sessions, host=factory.NO_HOST):
    return create_sessions(ActorMachine(Ledger()), 8, MemorySet(0, ()), 1 << 20, 1 << 20, host)


def executed(sessions, calls, step_ns=1):
    """Execute each call in its own slot as the leader, and return the batches."""
    commands = (Command(POSITIONS_PER_SLOT, n, n, name, pack(args)) for n, (name, *args) in enumerate(calls, 1))
    return [
        sessions.prepare(slot, Batch(slot * step_ns, 0, (request,), 0, sessions.key), 1 << 30)[0]
        for slot, request in enumerate([Open("a"), *commands], 1)
    ]


def differences(calls, first, later, digests=True, create_sessions=factory.create_sessions):
    """Execute calls with one library function and replay them with another. A busy leader takes no ``digests``."""
    LIBRARY.function, sessions = first, started(create_sessions)
    if not digests:
        sessions._digest_after = lambda *call: 0
    stored = [ENCODE(replay.StoredBatch(ENCODE(batch), format=FORMAT)) for batch in executed(sessions, calls)]
    LIBRARY.function, replayed = later, replay.Replay(started(create_sessions))
    for slot, data in enumerate(stored, 1):
        replayed.apply(slot, replay.read_stored_batch(data).batch, FORMAT)
    return [*replayed.differences().values()]


KEEP, SHOW = ("keep",), ("show",)
MESSAGE = OUTBOX_PREFIX + "keep", ENCODE(Receive("sender", [Message("keep", pack(), number=1)]))
QUESTION = OUTBOX_PREFIX + "show", ENCODE(Receive("sender", [Message("show", pack(), then=("hear", pack()), number=1)]))
SAMPLED_CALLS = [("keep", False), ("ignore", b"")] * 2
TEXT = "a" * 300
CASES = [
    ([SHOW], lambda: [TEXT, 1], lambda: [TEXT, 2], False, "Ledger.show returns ['aaa"),
    ([SHOW], lambda: {"a": bytes(999)}, lambda: {"a": b"1" * 999}, False, "Ledger.show returns {'a'"),
    ([SHOW], lambda: TEXT, lambda: [TEXT], False, "Ledger.show returns ['aaa"),
    ([SHOW], lambda: [TEXT, TEXT, {1, 9}], lambda: [TEXT, TEXT.lower(), {9, 1}], False, None),
    ([SHOW], lambda: [TEXT, 1], lambda: [TEXT, 2], True, None),
    ([QUESTION], int, str, False, "a message to Ledger.show finishes a call that returns '', but it returned 0"),
    ([QUESTION], int, int, False, None),
    ([KEEP], int, gone, False, "Ledger.keep raises AttributeError: gone, but it returned None"),
    ([KEEP], gone, int, False, "Ledger.keep returns None, but it raised AttributeError"),
    ([SHOW], int, str, False, "Ledger.show returns '', but it returned 0"),
    ([KEEP], int, str, True, "Ledger.keep produces a different state"),
    ([("ignore", bytes(LARGE_BYTES)), KEEP], int, str, True, "Ledger.keep produces a different state"),
    ([("outgrow_tiny",), *SAMPLED_CALLS, ("ignore", bytes(LARGE_BYTES)), KEEP], int, str, True, "Ledger.keep produces"),
    ([MESSAGE], int, gone, False, "a message to Ledger.keep raises AttributeError: gone, but it succeeded"),
    ([KEEP, SHOW], gone, gone, True, None),
    ([SHOW], lambda: {1, 9}, lambda: {9, 1}, False, None),
    ([SHOW, SHOW], int, str, True, None),
    ([SHOW, ("grow",), SHOW], int, str, True, "Ledger.show returns '', but it returned 0"),
    ([("grow",), SHOW], int, str, True, "Ledger.show returns '', but it returned 0"),
]


def check(create_sessions):
    for calls, first, later, digests, expected in CASES:
        found = differences(calls, first, later, digests, create_sessions)
        assert [each.startswith(f"replaying {expected}") for each in found] == [True] * bool(expected), f"G1: {found}"


def test_exactly_the_replays_that_differ_are_reported():
    check(factory.create_sessions)


@pytest.mark.sampled
@pytest.mark.parametrize("bug", read_patches(Path(__file__).with_name("replay.diff")), ids=lambda each: each.name)
def test_a_mutant_is_caught(bug):
    names = mutate(
        factory, bug.name, bug.edits, {}, [outcomes, verifier, follower, trial_schedule, auditor, executor, stand_alone]
    )
    with rejecting_missing_names(), pytest.raises(AssertionError, match=bug.told_by):
        check(names["create_sessions"])


@pytest.mark.parametrize(("outcome", "is_held_back"), [(None, True), (Outcome(state=1), False)])
def test_only_a_leader_that_executes_a_command_confirms_the_results_of_its_predecessor(outcome, is_held_back):
    LIBRARY.function, sessions = int, started(host=Host(verify=True))
    sessions.receive_report(ENCODE(follower.Report(1, {})))
    executed(sessions, [KEEP])
    assert sessions.unverified
    sessions.apply(3, Batch(3, 0, (Audit(""),), 0, b"another", (outcome,)))
    assert bool(sessions.unverified) == is_held_back


def defined(name, base=object, module="rayrdma.some_module"):
    """Return a new class that pickle finds by its name, as if a release of rayrdma or of a library had it."""
    cls = type(name, (base,), {"__module__": module})
    setattr(sys.modules[module], name, cls)
    return cls


@pytest.fixture
def modules(monkeypatch):
    for name in "rayrdma.some_module", "some_library":
        monkeypatch.setitem(sys.modules, name, ModuleType(name))


@pytest.mark.usefixtures("modules")
@pytest.mark.parametrize(("call", "digests"), [(KEEP, True), (SHOW, False)], ids=["state", "result"])
class TestALaterRelease:
    def test_may_rename_its_classes(self, call, digests):
        assert not differences([call], defined("OldRef"), defined("NewRef"), digests)

    def test_may_reword_its_errors(self, call, digests):
        assert not differences([call], lambda: UsageError("old words"), lambda: UsageError("new words"), digests)

    def test_may_reword_the_note_that_it_adds_to_errors(self, call, digests):
        def noted(note):
            error = KeyError("a")
            error.add_note(note)
            return error

        assert not differences([call], lambda: noted("old words"), lambda: noted("new words"), digests)

    def test_still_notices_other_classes_and_messages_of_a_library(self, call, digests):
        assert differences([call], defined("A", module="some_library"), defined("B", module="some_library"), digests)
        assert differences([call], lambda: KeyError("a"), lambda: KeyError("b"), digests)


@pytest.mark.usefixtures("modules")
def test_a_raised_error_may_be_reworded_and_renamed(monkeypatch):
    def raising(name, message):
        def function():
            raise defined(name, UsageError)(message)

        return function

    first, later = raising("OldError", "old words"), raising("NewError", "new words")
    assert differences([SHOW], first, later, digests=False)
    monkeypatch.setitem(outcomes._CURRENT_NAMES, "OldError", "NewError")  # as an entry in MOVED_NAMES does
    assert not differences([SHOW], first, later, digests=False)


def digested_slots(step_ns, rows=0, host=factory.NO_HOST):
    sessions = started(host=host)
    sessions.machine.value.rows = [[] for _ in range(rows)]
    batches = executed(sessions, [("ignore", 0)] * 5_000, step_ns)
    return [slot for slot, batch in enumerate(batches) if any(outcome.state for outcome in batch.outcomes)]


@pytest.mark.slow
def test_digests_stay_within_their_share_of_the_time():
    slots = digested_slots(1_000_000, rows=185)  # each call and each digest takes a millisecond
    assert 110 <= len(slots) <= 120, "a burst of half the budget, one in 250 after that, and a few with a trial"


@pytest.mark.slow
def test_a_slow_node_checks_the_same_calls():
    slow = Host(clock=count(step=10**9).__next__)
    assert digested_slots(1_000, host=slow) == digested_slots(1_000)


def test_a_batch_without_outcomes_is_replayed_and_its_errors_are_listed():
    LIBRARY.function, replayed = gone, replay.Replay(started())
    batch = Batch(1, 0, (Open("a"), Command(POSITIONS_PER_SLOT, 1, 1, "keep", pack())))
    stored = replay.read_stored_batch(ENCODE(batch))
    replayed.apply(1, stored.batch, stored.format)
    assert (replayed.differences(), replayed.unverified) == ({}, {"Ledger.keep": "AttributeError: gone"})


class Frontier:
    """Hands out any of its pages, in an order that differs between processes."""

    def __init__(self):
        self.pages = {"a", "b", "c", "d"}

    def take(self, count):
        taken = sorted(self.pages, key=LIBRARY.function)[:count]
        self.pages -= {*taken}
        return taken


def test_a_result_that_once_varied_harmlessly_excuses_no_later_call():
    def sessions():
        return factory.create_sessions(ActorMachine(Frontier()), 8, MemorySet(0, ()), 1 << 20, 1 << 20)

    LIBRARY.function = "abcd".index
    opened, both, one = executed(sessions(), [("take", 2), ("take", 1)])
    without_digest = replace(one, outcomes=(replace(one.outcomes[0], state=0),))
    LIBRARY.function, replayed = "badc".index, replay.Replay(sessions())
    for slot, batch in enumerate((opened, both), 1):
        replayed.apply(slot, batch, FORMAT)
    assert not replayed.differences()
    replayed.apply(3, without_digest, FORMAT)
    assert replayed.differences() == {"": "replaying Frontier.take returns ['d'], but it returned ['c'] originally"}


@pytest.mark.parametrize("is_released", [True, False])
def test_only_a_released_snapshot_exempts_a_varying_method(is_released):
    reader, varying = started(), [("Ledger.show",)]
    reader.restore_extra_state(ENCODE((0, {}, {}, varying if is_released else [*varying, ("have digests",)])))
    assert reader.verifier.exempt == ({("Ledger.show",)} if is_released else set())


def test_a_large_pickle_that_a_release_has_stored_is_not_compared():
    stored = outcomes.outcome_of("show", dump([TEXT, TEXT], ""))
    assert stored.value_digest is None
    assert not outcomes.compare_results("show", stored, dump([TEXT, TEXT.lower()], ""))


@pytest.mark.parametrize("is_released", [True, False])
@pytest.mark.parametrize("results", [([1, 2], [2, 1]), ([TEXT, 1], [TEXT, 2])], ids=["order", "large"])
def test_a_rollback_that_a_release_has_stored_keeps_its_rule(is_released, results):
    def sessions():
        return factory.create_sessions(AtomicMachine(Ledger()), 8, MemorySet(0, ()), 1 << 20, 1 << 20)

    LIBRARY.function = lambda: results[0]
    batches = executed(sessions(), [SHOW, ("show", "too many arguments")])
    changes = {"state": 0, "value_digest": None} if is_released else {"state": 0}
    LIBRARY.function, replayed = iter(results).__next__, replay.Replay(sessions())
    for slot, batch in enumerate(batches, 1):
        outcomes = tuple(replace(each, **changes) for each in batch.outcomes)
        replayed.apply(slot, replace(batch, outcomes=outcomes), 4 if is_released else FORMAT)
    assert bool(replayed.differences()) != is_released
