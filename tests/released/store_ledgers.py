"""Writes `files/5ff93e9` when that release runs it: ``python store_ledgers.py FOLDER``, twice within a minute.

The first run leaves backups that consist of calls to replay. The second run restores the actors, which turns the same
state into snapshots in the storage.
"""

import os
import sys
import time

from ledger import Ledger

import rayrdma
from rayrdma.cli import main

THIRTY_YEARS_S = 1e9
OVERDUE_S = 60


def wait_for_rows(ledger, count):
    while len(ledger.all()) < count:
        time.sleep(0.1)


def store_primitives():
    rayrdma.Dict("settings").update(rate=0.1, names={"a", "b"})
    jobs = rayrdma.Queue(name="jobs")
    jobs.put_nowait_batch(["got", "done", "in flight", "waiting"])
    jobs.get()
    with jobs.take():
        pass
    lock = rayrdma.Lock("lock", lease=1)
    for _ in range(2):
        with lock:
            pass
    held = jobs.take(lease=1)
    held.__enter__()
    return held, lock, lock.acquire(), rayrdma.Election("head", lease=1).campaign("first")


def store(folder):
    storage = f"{folder}/storage"
    rayrdma.init(storage_path=storage)
    count = rayrdma.Counter("count", ttl=THIRTY_YEARS_S)
    pooled = rayrdma.replicated(shares="default")(Ledger).options(name="pooled").remote(count)
    alone = rayrdma.replicated(replicas=1)(Ledger).options(name="alone").remote(count, pooled)
    kept = store_primitives()
    for ledger in pooled, alone:
        ledger.add("first")
        try:
            ledger.add(None)
        except ValueError:
            ledger.forward(0, "add", 2)
        wait_for_rows(ledger, 2)
    rayrdma.together((count.add, 1), (pooled.add, "transaction"))
    for ledger in pooled, alone:
        ledger.remind("cancelled", OVERDUE_S)
        ledger.remind("overdue", OVERDUE_S)
        ledger.remind("in thirty years", THIRTY_YEARS_S)
        ledger.cancel("cancelled")
    for name, file in ("rayrdma.pool.default", "pool"), ("alone", "alone"), ("pooled", "member"):
        main(["backup", name, f"{folder}/{file}.backup", "--storage-path", storage])
    print("last token of the lock:", kept[2], flush=True)
    os._exit(0)  # with the lock and one job still held


def reopen(folder):
    rayrdma.init(storage_path=f"{folder}/storage")
    for name in "pooled", "alone":
        rayrdma.get_actor(name).add("reopened")


if __name__ == "__main__":
    (reopen if os.path.exists(f"{sys.argv[1]}/storage") else store)(sys.argv[1])
