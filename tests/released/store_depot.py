"""Writes `files/b1d32aa9` when that release runs it: ``python store_depot.py FOLDER [SCENARIO...]``.

The release runs in its own simulated cluster, because only there can a move be interrupted at a chosen step. This
script decides when snapshots are stored and when a move continues, but all files are written by the release. It uses
private names of the release, so later versions cannot run it.

Each scenario is one archive. Its `storage` holds what a power loss would have left, and its `backups` were taken at the
same moment. The scenario `tensors` needs PyTorch and SymPy.
"""

import inspect
import time
from contextlib import contextmanager, suppress
from unittest.mock import patch

import depot
import numpy as np
import ray
from storing import capture, create, hide_path, pattern, store_all, store_snapshots, wait_until

import rayrdma
from rayrdma.actors.objects.hosting import manager_actor
from rayrdma.actors.objects.replica.checkpoints import Checkpoints
from rayrdma.actors.objects.services.handover import PoolHandover
from rayrdma.replication.pools.pool_machine import START_MOVE

THIRTY_YEARS_S = 1e9
OVERDUE_S = 3600
MB = 1 << 20


def measure(method, reading):
    depot.READING_FILE.write_text(reading)
    method()


def fail_job(jobs):
    with suppress(ValueError), jobs.take(max_attempts=1) as job:
        float(job)


def store_pools(cluster):
    ada, bob = (depot.Account.options(name=name).remote(100) for name in ("ada", "bob"))
    shelf = create(depot.Shelf, "pooled-shelf", pool="depot")
    count, settings, jobs = rayrdma.Counter("count"), rayrdma.Dict("settings"), rayrdma.Queue(name="jobs")
    plans, lock = rayrdma.Agreement("plans"), rayrdma.Lock("lock", lease=1)
    for phase, period in ("before", 251), ("after", 241):
        rayrdma.transaction((ada.deposit, -3), (bob.deposit, 3))
        ada.pay(bob, 10)
        with suppress(ValueError):
            ada.pay(bob, 1000)
        measure(shelf.measure, f"measured {phase}")
        shelf.roll()
        shelf.put(phase, pattern(MB, period))
        shelf.remind(f"overdue {phase}", OVERDUE_S)
        count.add(5, once=phase)
        settings[phase] = {"rate": 0.5}
        plans.agree(phase, f"plan {phase}")
        jobs.put(f"dead {phase}")
        fail_job(jobs)
        if phase == "before":
            store_snapshots("rayrdma.pool.depot", "rayrdma.pool.default")
    jobs.put_nowait_batch(["first", "second"])
    print("pooled-shelf:", shelf.all(), "token:", lock.acquire())
    capture(cluster, "pools", "rayrdma.pool.depot", "rayrdma.pool.default", "pooled-shelf")


def store_coroutines(cluster):
    worker, feed = create(depot.Worker, "worker"), create(depot.Feed, "feed")
    worker.nap_in_background("overdue", OVERDUE_S)
    suspended = [feed.report.remote("call")]
    for phase, job in ("before", 1), ("after", 2):
        worker.submit(job)
        worker.nap(f"napped {phase}", 0.01)
        suspended.append(worker.enter.remote(phase))
        feed.add(f"first {phase}")
        feed.watch(phase)
        feed.add(f"second {phase}")
        time.sleep(0.1)
        if phase == "before":
            store_snapshots("worker", "feed")
    capture(cluster, "coroutines", "worker", "feed")


def store_states(cluster):
    meter = create(depot.Journal, "meter")
    for phase in "before", "after":
        measure(meter.measure, f"declared {phase}")
        measure(meter.measure_undeclared, f"undeclared {phase}")
        meter.roll()
        if phase == "before":
            store_snapshots("meter")
    print("meter:", meter.all())
    capture(cluster, "states", "meter")


@contextmanager
def snapshot_between_pieces():
    """Start a snapshot as soon as a replica has applied the first piece of a command."""
    original = Checkpoints.record_applied
    started = []

    def record_applied(checkpoints, slot, size, now):
        original(checkpoints, slot, size, now)
        if size > MB and not started:
            started.append(slot)
            checkpoints._start(checkpoints._store)

    with patch.object(Checkpoints, "record_applied", record_applied):
        yield
    assert started
    time.sleep(0.5)


def store_large_arguments(cluster):
    shelf = create(depot.Shelf, "shelf")
    shelf.put("array", np.frombuffer(pattern(MB, 251), np.uint8).copy())
    shelf.keep_view("view", "array", 1000)
    with snapshot_between_pieces():
        shelf.put("split", pattern(5 * MB, 241))
    shelf.put("bytes", pattern(3 * MB, 239))
    shelf.put("reference", ray.put(np.frombuffer(pattern(2 * MB, 233), np.uint8)))
    shelf.increase("view")
    capture(cluster, "arguments", "shelf")


def store_messages(cluster):
    count = rayrdma.Counter("count", pool=None)
    senders = {
        "sender": create(depot.Sender, "sender", count),
        "pooled-sender": create(depot.Sender, "pooled-sender", count, pool="depot"),
    }
    for phase in "before", "after":
        for name, sender in senders.items():
            sender.count(1, 0)
            wait_until(lambda sender=sender, phase=phase: len(sender.all()) == (1 if phase == "before" else 2))
            sender.send_to_name(f"late-{name}", phase)
            sender.start_timer(f"overdue {phase}", OVERDUE_S)
            sender.start_timer(f"distant {phase}", THIRTY_YEARS_S)
            sender.start_timer(f"cancelled {phase}", OVERDUE_S)
        if phase == "before":
            store_snapshots("sender", "rayrdma.pool.depot", "count")
    for sender in senders.values():
        sender.cancel("cancelled before")
        sender.cancel("cancelled after")
    capture(cluster, "messages", "sender", "rayrdma.pool.depot", "count")


def store_tensors(cluster):
    import torch
    import trainer

    hide_path(trainer)
    model = create(trainer.Trainer, "trainer")
    inputs = torch.tensor([1.0, 2.0, 4.0, 8.0])
    model.backward(inputs)
    model.step()
    model.backward(inputs)  # the snapshot has this gradient
    model.keep(torch.arange(6, dtype=torch.bfloat16).reshape(2, 3).t())
    store_snapshots("trainer")
    model.step()
    model.backward(2 * inputs)
    model.keep((torch.arange(MB // 2) % 251).float())
    capture(cluster, "tensors", "trainer")


class Steps:
    """Holds a move at each of its steps, until the script has made its calls."""

    def __init__(self):
        self.current = None
        self._hold_before(PoolHandover, "_approach")
        self._hold_before(PoolHandover, "_call", lambda handover, method, *args: method == START_MOVE)
        self._hold_before(manager_actor, "publish_epoch")
        self._hold_before(PoolHandover, "announce")

    def _hold_before(self, owner, name, applies=lambda *args: True):
        original = getattr(owner, name)

        def held(*args, **kwargs):
            if applies(*args):
                self.current = name
                wait_until(lambda: self.current is None)
            return original(*args, **kwargs)

        setattr(owner, name, held)

    @contextmanager
    def before(self, name):
        wait_until(lambda: self.current)
        assert self.current == name, self.current
        yield
        self.current = None


def store_move(cluster):
    steps = Steps()
    mover, neighbour = (create(depot.Shelf, name, pool="depot") for name in ("mover", "neighbour"))
    mover.add("in the snapshot")
    mover.remind("overdue", OVERDUE_S)
    store_snapshots("rayrdma.pool.depot")
    mover.put("ballast", pattern(4 * MB + 1000, 251))
    neighbour.add("during the move")
    # A call that is replicated by state cannot be repeated. The first forces a second copy, and the next a diversion.
    for reading in "first copy", "second copy":
        with steps.before("_approach"):
            measure(mover.measure, reading)
    with steps.before("_approach"):
        mover.roll()
        mover.all()
        mover.remind("distant", THIRTY_YEARS_S)
    with steps.before("_call"):
        mover.add("last in the pool")
        print("mover:", mover.all())
        capture(cluster, "move-diverted", "rayrdma.pool.depot")
    with steps.before("publish_epoch"):
        capture(cluster, "move-frozen", "mover")
        store_snapshots("rayrdma.pool.depot")  # so the next two scenarios have a frozen member in a snapshot
        neighbour.add("after the freeze")
    with steps.before("announce"):
        capture(cluster, "move-published")
    mover.add("stand-alone")
    capture(cluster, "move-finished", "mover")


SCENARIOS = {
    "pools": store_pools,
    "coroutines": store_coroutines,
    "states": store_states,
    "arguments": store_large_arguments,
    "messages": store_messages,
    "tensors": store_tensors,
    "move": store_move,
}

if __name__ == "__main__":
    hide_path(depot)
    for method in filter(inspect.isfunction, vars(depot.Account.__wrapped__).values()):  # these are pickled by value
        method.__code__ = method.__code__.replace(co_filename=depot.__file__)
    # Only a leader that waits for other nodes lets a snapshot begin between two pieces of a command.
    store_all(SCENARIOS, first_seed=0, on_three_nodes=["arguments"])
