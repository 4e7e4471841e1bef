"""The files that b1d32aa9 wrote contain the records that `test_depot.py` is meant to restore."""

import pytest
from msgspec.msgpack import decode

from .depot_files import epoch_files, pieces_of, read_backup, read_storage

POOL = "rayrdma.pool.depot"
CATCH_UP = "catch up with the pool"

both_forms = pytest.mark.parametrize("read", [read_storage, read_backup])


def catch_ups(stored):
    """Return what each catch-up command holds: "state", or the methods of the calls that it repeats."""
    records = [decode(arguments) for method, arguments in stored.calls() if method == CATCH_UP]
    return ["state" if state else [call[0] for call in calls] for _, _, calls, state, _ in records]


def coroutine_image(stored):
    """Return the labels of a snapshot's background tasks and of its suspended calls, and the methods in its tail."""
    _, loop, _, _, tail, _ = decode(decode(stored.machine)[3])
    roots = loop[3]
    tasks = [label for _, _, label, _, _, call in roots if call is None]
    calls = [label for _, _, label, _, _, call in roots if call is not None]
    return tasks, calls, [method for method, _, _ in tail]


@both_forms
def test_pools_have_members_in_their_snapshots_and_calls_after_them(read):
    pool = read("pools", POOL)
    assert [member[0] for member in decode(pool.machine)[0]] == ["ada", "bob", "pooled-shelf"]
    assert pool.methods() == ["together", "pay", "pay", "measure", "roll", "put", "remind"]
    assert len(pool.logged_states()) == 1
    primitives = read("pools", "rayrdma.pool.default")
    assert primitives.methods() == ["add", "update", "agree", "put", "lend", "done", "put", "acquire_fenced"]


@both_forms
def test_a_snapshot_has_background_tasks_and_a_suspended_call(read):
    worker = read("coroutines", "worker")
    assert coroutine_image(worker) == (["nap", "_consume"], ["enter"], [])
    assert {"submit", "nap", "run the event loop", "enter"} <= set(worker.methods())


@both_forms
def test_a_snapshot_has_a_tail(read):
    feed = read("coroutines", "feed")
    assert coroutine_image(feed) == ([], [], ["report", "add", "watch", "add"])
    assert feed.methods() == ["add", "watch", "add"]


@both_forms
def test_states_are_logged_in_place_of_calls(read):
    meter = read("states", "meter")
    assert meter.methods() == ["measure", "measure_undeclared", "roll"]
    declared, undeclared = meter.logged_states()
    assert b"declared after" in declared
    assert b"undeclared after" in undeclared


@both_forms
def test_commands_are_in_pieces_and_one_begins_before_the_snapshot(read):
    shelf = read("arguments", "shelf")
    assert any(pieces_of(session) for session in shelf.sessions)
    assert shelf.methods() == ["put", "put", "put", "nothing", "increase"]
    assert "put" not in [request[4] for request in shelf.requests if request[0] == "Command"]


@both_forms
def test_messages_and_timers_wait_in_a_snapshot_and_after_it(read):
    sender = read("messages", "sender")
    _, _, due, timers, *_ = decode(decode(sender.machine)[2])
    assert [(receiver[1], len(messages)) for receiver, messages in due] == [("late-sender", 1)]
    assert len(timers) == 3
    for stored in sender, read("messages", POOL):
        assert {"the mail: delivered", "send_to_name", "start_timer", "cancel"} <= set(stored.methods())


@both_forms
def test_tensors_are_in_a_snapshot_and_in_arguments_after_it(read):
    trainer = read("tensors", "trainer")
    assert b"new_tensor" in trainer.machine
    assert b"set_optimizer_state" in trainer.machine
    assert trainer.methods() == ["step", "backward", "keep"]
    assert b"new_tensor" in dict(trainer.calls())["keep"]


@pytest.mark.parametrize(
    ("scenario", "is_provisional", "last_pool_commands", "last_catch_ups"),
    [
        ("move-diverted", True, ["divert", "roll", "remind", "add"], []),
        ("move-frozen", True, ["divert", "roll", "remind", "add", "move out"], [["add", "all"]]),
        ("move-published", False, ["add"], [["add", "all"]]),
        ("move-finished", False, ["moved", "where"], [["add", "all"]]),
    ],
)
def test_a_move_is_interrupted_at_each_step(scenario, is_provisional, last_pool_commands, last_catch_ups):
    assert ("provisional" in epoch_files(scenario, "mover")) == is_provisional
    assert catch_ups(read_storage(scenario, "mover")) == ["state", "state", ["roll", "all", "remind"], *last_catch_ups]
    assert read_storage(scenario, POOL).methods()[-len(last_pool_commands) :] == last_pool_commands
    if scenario == "move-diverted":
        assert "divert" in read_backup(scenario, POOL).methods()
    if scenario == "move-finished":
        assert read_backup(scenario, "mover").methods() == [*[CATCH_UP] * 4, "add"]
