"""The storage and the backups that b1d32aa9 wrote open with every acknowledged call, and their actors continue.

`store_depot.py` made the calls. Those labelled "before" are in the last snapshot, and those labelled "after" follow it.
The checks use only the public interface, so they must pass unchanged in every later version.
"""

import json
import time
import zlib

import numpy as np
import pytest

import rayrdma
from rayrdma.cli import main

from .depot_files import files_of

LAST_TOKEN = 1767225602687522
MOVER_ROWS = ["in the snapshot", "first copy", "second copy", 358565724, "last in the pool"]
WRITTEN_AT_S = 1767225600
MB = 1 << 20
TIMEOUT_S = 60

both_forms = pytest.mark.parametrize("form", ["storage", "backups"])


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch", reason="restoring the stored tensors needs PyTorch")


def pattern(size, period):
    return (bytes(range(period)) * (size // period + 1))[:size]


def wait_for_rows(actor, count):
    deadline = time.monotonic() + TIMEOUT_S
    while len(rows := actor.all()) < count and time.monotonic() < deadline:
        time.sleep(0.05)
    return rows


class Receiver:
    def __init__(self):
        self.rows = []

    def add(self, row):
        self.rows.append(row)
        return len(self.rows)

    @rayrdma.read
    def all(self):
        return self.rows


def check_pooled_shelf(name):
    shelf = rayrdma.get_actor(name)
    rows = ["measured before", 780081513, "measured after", 218296095, "overdue before", "overdue after"]
    assert wait_for_rows(shelf, len(rows)) == rows
    assert shelf.checksums() == {"before": zlib.crc32(pattern(MB, 251)), "after": zlib.crc32(pattern(MB, 241))}


def check_primitives():
    count = rayrdma.Counter("count")
    assert [count.add(5, once=key) for key in ("before", "after", "new")] == [5, 10, 15]
    assert dict(rayrdma.Dict("settings")) == {"before": {"rate": 0.5}, "after": {"rate": 0.5}}
    plans = rayrdma.Agreement("plans")
    assert [plans.agree(key, "other") for key in ("before", "after")] == ["plan before", "plan after"]
    jobs = rayrdma.Queue(name="jobs")
    letters = [(letter.item, letter.attempts) for letter in jobs.dead_letters()]
    assert letters == [("dead before", 1), ("dead after", 1)]
    assert (jobs.get_nowait_batch(2), jobs.empty()) == (["first", "second"], True)
    with rayrdma.Lock("lock", lease=1) as token:
        assert token > LAST_TOKEN


def check_coroutines():
    worker = rayrdma.get_actor("worker")
    rows = wait_for_rows(worker, 7)
    assert rows[:4] == [2, "napped before", 4, "napped after"]
    # The restore cancels the suspended calls, and the timer is overdue. No order among these is promised.
    assert sorted(rows[4:]) == ["after was cancelled", "before was cancelled", "overdue"]
    worker.submit(3)
    worker.open()
    assert (worker.enter("new"), wait_for_rows(worker, 8)[7:]) == ("new", [6])

    feed = rayrdma.get_actor("feed")
    rows = ["first before", "second before", "first after", "second after", "call began at row 0"]
    assert wait_for_rows(feed, 5) == rows
    feed.publish()
    assert wait_for_rows(feed, 7) == [*rows, "before began at row 1", "after began at row 3"]


def check_mover(last_rows, **options):
    mover = rayrdma.get_actor("mover", **options)
    rows = [*MOVER_ROWS, *last_rows, "overdue"]
    assert wait_for_rows(mover, len(rows)) == rows
    assert mover.add("new") == len(rows) + 1
    assert mover.checksums() == {"ballast": zlib.crc32(pattern(4 * MB + 1000, 251))}
    assert mover.status().messages.timers == 1
    return mover


def test_ls_finds_every_actor_intact(unpack, capsys):
    assert main(["ls", str(unpack("messages", "storage")), "--check", "--json"]) == 0
    listed = json.loads(capsys.readouterr().out)
    assert {actor["name"]: (actor["kind"], actor["host"], actor["trouble"]) for actor in listed} == {
        "count": ("Counter()", "node-0", ""),
        "pooled-sender": ("depot.Sender", "node-0", ""),
        "rayrdma.pool.depot": ("pool", "node-0", ""),
        "sender": ("depot.Sender", "node-0", ""),
    }
    assert {int(actor["seen"]) // 60 for actor in listed} == {WRITTEN_AT_S // 60}


@both_forms
def test_pools(unpack, form):
    unpack("pools", form)
    ada, bob = rayrdma.get_actor("ada"), rayrdma.get_actor("bob")
    assert rayrdma.transaction((ada.deposit, 0), (bob.deposit, 0)) == [74, 126]
    with pytest.raises(ValueError, match="overdrawn"):
        ada.pay(bob, 75)
    assert (ada.pay(bob, 4), bob.deposit(0)) == (70, 130)
    check_pooled_shelf("pooled-shelf")
    if form == "backups":
        check_pooled_shelf("copy")
    check_primitives()


@both_forms
def test_suspended_calls_background_tasks_and_a_tail(unpack, form):
    unpack("coroutines", form)
    check_coroutines()


@both_forms
def test_calls_that_were_replicated_by_state_are_not_executed_again(unpack, form):
    unpack("states", form)
    rows = ["declared before", "undeclared before", 448836221, "declared after", "undeclared after", 232756681]
    assert rayrdma.get_actor("meter").all() == rows


@both_forms
def test_large_arguments(unpack, form):
    unpack("arguments", form)
    shelf = rayrdma.get_actor("shelf")
    array = np.frombuffer(pattern(MB, 251), np.uint8).copy()
    array[:1000] += 1
    values = {
        "array": array,
        "view": array[:1000],
        "split": pattern(5 * MB, 241),
        "bytes": pattern(3 * MB, 239),
        "reference": pattern(2 * MB, 233),
    }
    assert shelf.checksums() == {key: zlib.crc32(value) for key, value in values.items()}
    shelf.increase("view")  # the view still shares the array's memory
    array[:1000] += 1
    np.testing.assert_array_equal(shelf.get("array"), array, strict=True)


@both_forms
def test_waiting_messages_are_delivered_once(unpack, form):
    unpack("messages", form)
    for name, counts, total in ("sender", (1, 3), 14), ("pooled-sender", (2, 4), 24):
        sender = rayrdma.get_actor(name)
        rows = [("count", counts[0]), ("count", counts[1]), "overdue before", "overdue after"]
        assert wait_for_rows(sender, 4) == rows
        late = rayrdma.replicated(pool="late")(Receiver).options(name=f"late-{name}").remote()
        rows += [("before", 1), ("after", 2)]
        assert (wait_for_rows(sender, 6), late.all()) == (rows, ["before", "after"])
        sender.count(10, 0)  # through the handle in its state
        assert wait_for_rows(sender, 7) == [*rows, ("count", total)]
        assert sender.status().messages.timers == 2
        assert [sender.cancel("distant before"), sender.cancel("distant after")] == [True, True]


@both_forms
def test_tensors(torch, unpack, form):
    unpack("tensors", form)
    trainer = rayrdma.get_actor("trainer")
    assert trainer.describe() == ([-1.25, -2.5, -5, -10], [-1.25, -2.5], [2, 4, 8, 16])
    trainer.step()  # with the stored gradient and momentum
    assert trainer.describe() == ([-2.625, -5.25, -10.5, -21], [-2.625, -5.25], None)
    small, large = trainer.batch(0), trainer.batch(1)
    assert (small.dtype, small.tolist()) == (torch.bfloat16, [[0, 3], [1, 4], [2, 5]])
    assert large.dtype == torch.float32
    assert torch.equal(large, (torch.arange(MB // 2) % 251).float())


@pytest.mark.parametrize(
    ("scenario", "form", "last_rows", "neighbour_rows"),
    [
        ("move-diverted", "storage", [], ["during the move"]),
        ("move-diverted", "backups", [], ["during the move"]),
        ("move-frozen", "storage", [], ["during the move"]),
        ("move-frozen", "backups", [], None),
        ("move-published", "storage", [], ["during the move", "after the freeze"]),
        ("move-finished", "storage", ["stand-alone"], ["during the move", "after the freeze"]),
        ("move-finished", "backups", ["stand-alone"], None),
    ],
)
def test_an_actor_that_was_moving_out_of_its_pool(unpack, scenario, form, last_rows, neighbour_rows):
    unpack(scenario, form)
    if neighbour_rows is not None:  # otherwise the backup is of the moving actor alone
        assert rayrdma.get_actor("neighbour").all() == neighbour_rows
    check_mover(last_rows)


@pytest.mark.slow
@pytest.mark.live
def test_catch_up_commands_on_ray(on_ray, tmp_path):
    """Real processes have the stored hash seed and a real clock, and the storage is on a real disk."""
    for name, content in files_of("move-published").items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    check_mover([], storage_path=tmp_path / "storage").stop(delete=True)
