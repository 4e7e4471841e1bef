"""Writes `files/1556f0b7` when that release runs it: ``python store_bakery.py FOLDER [SCENARIO...]``.

The archives have the same form as those of `store_depot.py`. Python 3.11.7 wrote them.
"""

import asyncio
import os
import time
from contextlib import suppress
from dataclasses import dataclass
from unittest.mock import patch

import numpy as np
import ray
import silo
from bakery import actors
from storing import capture, create, hide_path, pattern, store_all, store_snapshots, wait_until

import rayrdma
from rayrdma.replication.coroutines import tail

MB = 1 << 20
PRICE = 7
SETTLE_S = 0.5


@dataclass
class Ticket:
    name: str
    position: int


async def prices(event):
    for count in 1, 2:
        await event.wait()
        yield count * PRICE


class Kiosk:
    """A class of a script, which is stored by value."""

    def __init__(self):
        self.rows = []
        self.tasks = []
        self.opened = asyncio.Event()
        self.window = asyncio.Semaphore()

    async def start(self, name):
        self.tasks.append(asyncio.create_task(self._serve(name)))

    async def _serve(self, name):
        ticket = Ticket(name, len(self.rows))
        self.rows.append(f"{name} starts")

        async def pay():
            async for price in prices(self.opened):
                self.rows.append(f"{ticket.name} pays {price} at {ticket.position}")

        try:
            async with self.window:
                await pay()
        finally:
            self.rows.append(f"{name} ends with a ticket: {isinstance(ticket, Ticket)}")

    def open(self):
        self.opened.set()

    @rayrdma.by_state
    def log_state(self):
        pass

    @rayrdma.read
    def all(self):
        return self.rows


def store_frames(cluster):
    bakery = create(actors.Bakery, "bakery")
    kiosk = create(Kiosk, "kiosk")
    suspended = []
    for phase in "before", "after":
        suspended.append(bakery.order.remote(f"call {phase}"))
        time.sleep(SETTLE_S)
        bakery.start("order", f"task {phase}")
        time.sleep(SETTLE_S)
        bakery.start("watch", phase)
        kiosk.start(phase)
        kiosk.log_state()
        if phase == "before":
            bakery.log_state()
            store_snapshots("bakery", "kiosk")
    capture(cluster, "frames", "bakery", "kiosk")


def store_calls(cluster):
    caller = create(actors.Caller, "caller")
    gate = create(actors.Gate, "gate")
    caller.create_scale()
    suspended = []
    for phase in "before", "after":
        assert caller.weigh(phase) == len(phase)
        caller.await_task(phase)
        suspended.append(caller.await_task.remote(f"slow {phase}"))
        suspended.append(caller.await_task.remote(f"slow once {phase}", max_retries=0))
        suspended.append(caller.await_actor.remote(gate, phase))
        time.sleep(SETTLE_S)
        if phase == "before":
            caller.log_state()
            store_snapshots("caller", "gate")
    capture(cluster, "calls", "caller", "gate")


def store_references(cluster):
    pantries = create(actors.Pantry, "pantry"), create(actors.Pantry, "pooled-pantry", pool="bakery")
    for phase in "before", "after":
        for pantry in pantries:
            pantry.keep_references(phase, [ray.put(f"given {phase}")])
            time.sleep(SETTLE_S)
            assert pantry.count_ready(phase) == 3
        if phase == "before":
            store_snapshots("pantry", "rayrdma.pool.bakery")
    capture(cluster, "references", "pantry", "rayrdma.pool.bakery")


def store_blobs(cluster):
    pantry = create(actors.Pantry, "pantry")
    pantry.put("array", np.frombuffer(pattern(MB, 251), np.uint8).copy())
    pantry.put("bytes", pattern(MB, 241))
    store_snapshots("pantry")
    pantry.put("same bytes", pattern(MB, 241))
    pantry.put("reference", ray.put(np.frombuffer(pattern(MB, 239), np.uint8)))
    pantry.increase("array")
    capture(cluster, "blobs", "pantry")


def store_eviction(cluster):
    cashier = create(actors.Cashier, "cashier")
    cashier.add("before")
    store_snapshots("cashier")
    with patch.object(tail, "MAX_TAIL_COMMANDS", 12):
        cashier.start("charge")
        time.sleep(SETTLE_S)
        while not cashier.status().tasks.failures:
            cashier.add("filler")
            time.sleep(SETTLE_S)
        wait_until(lambda: cashier.all().count("charge, baked early") == 2)
    cashier.add("after")
    print("cashier:", cashier.all(), cashier.status().tasks.failures)
    capture(cluster, "eviction", "cashier")


def store_blob_ids(cluster):
    hide_path(silo)
    asker, answerer = (create(silo.WaitingSilo, name) for name in ("asker", "answerer"))
    idle, left, right = (create(silo.Silo, name, pool="silos") for name in ("idle", "left", "right"))
    names = "asker", "answerer", "rayrdma.pool.silos"
    idle.add(np.frombuffer(pattern(MB // 3, 251), np.uint8))
    for period in 241, 239:
        store_snapshots(*names)
        value = pattern(MB // 3, period)
        asker.add(value)
        asker.ask(answerer)
        rayrdma.transaction((left.add, value), (right.add, value))
        left.forward(answerer)
        for call in asker.wrap, left.wrap, lambda: rayrdma.transaction((left.wrap,), (right.wrap,)):
            with suppress(Exception):
                call()
        time.sleep(SETTLE_S)
    print("silos:", [each.checksums() for each in (asker, answerer, idle, left, right)])
    capture(cluster, "blob-ids", *names)


SCENARIOS = {
    "frames": store_frames,
    "calls": store_calls,
    "references": store_references,
    "blobs": store_blobs,
    "eviction": store_eviction,
    "blob-ids": store_blob_ids,
}

if __name__ == "__main__":
    os.environ["BAKERY_IS_STORING"] = "1"
    store_all(SCENARIOS)
