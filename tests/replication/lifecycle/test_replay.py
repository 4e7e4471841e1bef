"""V1: a replay that differs from the acknowledged execution is reported, and no other replay is."""

import sys
from itertools import count
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.mutants.diff import read_patches
from rayrdma.mutants.mutant import mutate
from rayrdma.replication.consensus.entries import Batch, Command, MemorySet, Open
from rayrdma.replication.consensus.sessions import POSITIONS_PER_SLOT, Sessions
from rayrdma.replication.lifecycle import replay
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.state_machine import outcomes
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX, Message, Receive
from tests.mutation import rejecting_missing_names

LIBRARY = SimpleNamespace(function=None)


class Ledger:
    def __init__(self):
        self.rows = []

    def keep(self):
        self.rows.append(LIBRARY.function())

    def show(self):
        return LIBRARY.function()

    def grow(self):
        self.rows += range(100_000)

    def ignore(self, padding):
        pass


def gone():
    raise AttributeError("gone")


def started():
    machine = ActorMachine(Ledger())
    return Sessions(machine, 8, MemorySet(0, ()), room=1 << 20, tidy=1 << 20), machine


def differences(calls, first, later, leads=True, module=replay):
    """Execute calls with one library function and replay them with another. Only a leader takes digests."""
    requests = [
        Open("a"),
        *(Command(POSITIONS_PER_SLOT, n, n, name, pack(args)) for n, (name, *args) in enumerate(calls, 1)),
    ]
    LIBRARY.function, (sessions, machine), stored = first, started(), []
    recorder = module.OutcomeRecorder(sessions, machine, lambda: leads, lambda: 0)
    for slot, request in enumerate(requests, 1):
        sessions.size += 100_000 * (getattr(request, "method", "") == "grow")  # as a leader's trial would find
        sessions.apply(slot, batch := Batch(slot, 0, (request,), 0))
        stored.append(recorder.stored_batch(ENCODE(batch), 0))
    LIBRARY.function, replayed = later, module.Replay(*started(), "Ledger")
    for slot, data in enumerate(stored, 1):
        replayed.apply(slot, *module.read_stored_batch(data))
    return [*replayed.differences().values()]


KEEP, SHOW = ("keep",), ("show",)
MESSAGE = OUTBOX_PREFIX + "keep", ENCODE(Receive("sender", [Message("keep", pack(), number=1)]))
CASES = [
    ([KEEP], int, gone, False, "Ledger.keep raises AttributeError: gone, but it returned None"),
    ([KEEP], gone, int, False, "Ledger.keep returns None, but it raised AttributeError"),
    ([SHOW], int, str, False, "Ledger.show returns '', but it returned 0"),
    ([KEEP], int, str, True, "Ledger.keep produces a different state"),
    ([("ignore", bytes(100_000)), KEEP], int, str, True, "Ledger.keep produces a different state"),
    ([MESSAGE], int, gone, False, "a message to Ledger.keep raises AttributeError: gone, but it succeeded"),
    ([KEEP, SHOW], gone, gone, True, None),
    ([SHOW], lambda: {1, 9}, lambda: {9, 1}, False, None),
    ([SHOW, SHOW], int, str, True, None),
    ([SHOW, ("grow",), SHOW], int, str, True, None),
    ([("grow",), SHOW], int, str, True, "Ledger.show returns '', but it returned 0"),
]


def check(module):
    for calls, first, later, leads, expected in CASES:
        found = differences(calls, first, later, leads, module)
        assert [each.startswith(f"replaying {expected}") for each in found] == [True] * bool(expected), f"V1: {found}"


def test_exactly_the_replays_that_differ_are_reported():
    check(replay)


@pytest.mark.parametrize("bug", read_patches(Path(__file__).with_name("replay.diff")), ids=lambda each: each.name)
def test_a_mutant_is_caught(bug):
    with rejecting_missing_names(), pytest.raises(AssertionError, match=bug.told_by):
        check(SimpleNamespace(**mutate(replay, bug.name, bug.edits, {}, [outcomes])))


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
@pytest.mark.parametrize(("call", "leads"), [(KEEP, True), (SHOW, False)], ids=["state", "result"])
class TestALaterRelease:
    def test_may_rename_its_classes(self, call, leads):
        assert not differences([call], defined("OldRef"), defined("NewRef"), leads)

    def test_may_reword_its_errors(self, call, leads):
        assert not differences([call], lambda: UsageError("old words"), lambda: UsageError("new words"), leads)

    def test_may_reword_the_note_that_it_adds_to_errors(self, call, leads):
        def noted(note):
            error = KeyError("a")
            error.add_note(note)
            return error

        assert not differences([call], lambda: noted("old words"), lambda: noted("new words"), leads)

    def test_still_notices_other_classes_and_messages_of_a_library(self, call, leads):
        assert differences([call], defined("A", module="some_library"), defined("B", module="some_library"), leads)
        assert differences([call], lambda: KeyError("a"), lambda: KeyError("b"), leads)


@pytest.mark.usefixtures("modules")
def test_a_raised_error_may_be_reworded_and_renamed(monkeypatch):
    def raising(name, message):
        def function():
            raise defined(name, UsageError)(message)

        return function

    first, later = raising("OldError", "old words"), raising("NewError", "new words")
    assert differences([SHOW], first, later, leads=False)
    monkeypatch.setitem(outcomes._CURRENT_NAMES, "OldError", "NewError")  # as an entry in MOVED_NAMES does
    assert not differences([SHOW], first, later, leads=False)


def test_digests_stay_within_their_share_of_the_time():
    (sessions, machine), ticks, step_ns = started(), count(10**6), 1_000_000
    recorder = replay.OutcomeRecorder(sessions, machine, lambda: True, lambda: next(ticks) * step_ns)
    sessions.apply(1, Batch(1, 0, (Open("a"),), 0))
    commands = tuple(Command(POSITIONS_PER_SLOT, number, number, "ignore", pack((0,))) for number in range(1, 5_001))
    sessions.apply(2, batch := Batch(2, 0, commands, 0))
    _, stored = replay.read_stored_batch(recorder.stored_batch(ENCODE(batch), 0))
    digests = sum(bool(outcome.state) for outcome in stored.outcomes)  # each call and each digest takes one step
    assert 100 <= digests <= 125


def test_a_batch_without_outcomes_is_replayed_and_its_errors_are_listed():
    LIBRARY.function, replayed = gone, replay.Replay(*started(), "Ledger")
    batch = Batch(1, 0, (Open("a"), Command(POSITIONS_PER_SLOT, 1, 1, "keep", pack())))
    replayed.apply(1, *replay.read_stored_batch(ENCODE(batch)))
    assert (replayed.differences(), replayed.unverified) == ({}, {"Ledger.keep": "AttributeError: gone"})
