"""What thousands of objects cost, beside Redis and Ray's actors: ``python -m benchmarks.many``.

The script creates named actors of each class in a pool, and calls them in turn. Most of the creation time is spent in
Ray, which ensures that the name is unique, so an unnamed actor is created much faster. For the second table, one actor
is called while another in its pool, a *neighbour*, misbehaves. Each such neighbour has taken part in transactions, so
the pool aborts its call instead of moving it out. The callers of an actor that does move wait once, while its state is
copied and its processes start.
"""

import argparse
import contextlib
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from functools import partial
from itertools import cycle, islice, pairwise
from pathlib import Path

import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from benchmarks.harness import running_replicas, seconds_of, stock_ray
from benchmarks.state_classes import Jobs
from benchmarks.tables import label, quartiles, table
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from tests.framework.bank import Account
from tests.framework.persistence.test_storing import lose
from tests.leftovers import wait_for

POOLED_ACTORS, PLAIN_ACTORS, CALLS = 3_000, 4, 2_000
MOVING_BYTES = 5 << 20
"""More than a pooled actor may hold."""


def memory(*pids):
    """Bytes of these processes; what they share counts in part."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines())
    return 1024 * sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))


def pids(handle):
    return [replica.pid for replica in running_replicas(handle)]


def make(what, one, count, holders):
    """Create actors and call each once. Return them, and their row of the table."""
    before, began = memory(*holders), time.perf_counter()
    made = [one(f"{what} {number}") for number in range(count)]
    took = time.perf_counter() - began
    for each in made:
        call(each)
    time.sleep(1)  # followers catch up
    return made, cost_row(what, made, took, memory(*holders) - before)


def cost_row(what, actors, creation_s, size):
    times = [seconds_of(call, actor) for actor in islice(cycle(actors), CALLS)]
    return label(what), 1e3 * creation_s / len(actors), size / len(actors) / 1e3, quartiles(times, 1e6)


def call(one):
    return one.add() if isinstance(one, rayrdma.Counter) else one.put(1)


class Key:
    """One in Redis."""

    def __init__(self, server, name):
        self._server, self._command = server, f'INCR "{name}"\r\n'.encode()
        self.put(1)

    def put(self, amount):
        self._server.sendall(self._command)
        return int(self._server.recv(100)[1:])


@contextlib.contextmanager
def redis(folder):
    command = ["redis-server", "--port", "0", "--unixsocket", f"{folder}/redis", "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process, socket.socket(socket.AF_UNIX) as server:
        try:
            wait_for(lambda: not server.connect_ex(f"{folder}/redis"), "Redis")
            yield server, process.pid
        finally:
            process.kill()


class Plain:
    def __init__(self):
        self._actor = ray.remote(Jobs).remote()

    def put(self, amount):
        return ray.get(self._actor.advance.remote(0))

    def pid(self):
        return ray.get(self._actor.pid.remote())


def user_class(count, folder):
    """Return the row of a small class, and the times of a transaction, a move and its neighbours' faults."""
    holders = pids(Account.remote())
    accounts, row = make(
        "small class", lambda name: Account.options(name=name, storage_path="").remote(), count, holders
    )
    times = [seconds_of(rayrdma.transaction, (a.take, 1), (b.put, 1)) for a, b in pairwise(accounts[:CALLS])]
    transaction = "A transaction over two actors", quartiles(times, 1e3)
    return row, [
        transaction,
        ("The longest call while an actor leaves its pool", move_ms()),
        *neighbours(accounts, folder),
    ]


def move_ms():
    """Return the longest call of an actor that outgrows its pool."""
    account = Account.remote()
    times = [seconds_of(account.keep, MOVING_BYTES)]

    def has_moved():
        times.append(seconds_of(account.put, 1))
        return not account.status().pool

    wait_for(has_moved, "the move")
    pids(account)
    account.stop(delete=True)
    return max(times) * 1e3


def peers(count, folder):
    if shutil.which("redis-server"):
        with redis(folder) as (server, pid):
            yield make("key in one unreplicated Redis", partial(Key, server), count, [pid])[1]
    began = time.perf_counter()
    actors = []
    for _ in range(PLAIN_ACTORS):
        actors.append(Plain())
        actors[-1].put(1)
    took = time.perf_counter() - began
    yield cost_row("plain Ray actor", actors, took, memory(*(actor.pid() for actor in actors)))


def neighbours(accounts, folder):
    """How long the others wait at the most while one misbehaves."""
    never = folder / "never"
    ways = {
        "never ends": ("wait_for", never),
        "ends its process": ("die_without", never),
        "keeps 50 MB": ("keep", 50 << 20),
    }
    for bad, (what, (method, argument)) in zip(accounts[1:], ways.items(), strict=False):
        pids(accounts[0])

        def misbehave(method=getattr(bad, method), argument=argument):  # noqa: B008
            with contextlib.suppress(GetTimeoutError, rayrdma.UsageError):  # the pool aborts the call
                method.options(timeout=5)(argument)

        (thread := threading.Thread(target=misbehave)).start()
        longest = 0.0
        while thread.is_alive():
            began = time.perf_counter()
            accounts[0].put(1)
            longest = max(longest, time.perf_counter() - began)
            time.sleep(0.002)
        yield f"The longest wait while a neighbour's method {what}", longest * 1e3
        bad.stop(delete=True)
    find_running_actor(accounts[0].status().pool).stop()


def stored(count, folder):
    holders = pids((first := rayrdma.Counter("first", storage_path=folder))._actor)
    _, row = make("stored Counter", lambda name: rayrdma.Counter(name, storage_path=folder), count, holders)
    lose((status := first._actor.status()).pool, status.leader.pid)
    began = time.perf_counter()
    last = rayrdma.Counter(f"stored Counter {count - 1}", storage_path=folder)
    assert last.value() == 1
    restore_s = time.perf_counter() - began
    find_running_actor(last._actor.status().pool).stop()
    return row, ("The restore of the stored pool", restore_s * 1e3)


def main():
    parser = argparse.ArgumentParser(description="Measure many objects in a pool.")
    parser.add_argument("--objects", type=int, default=POOLED_ACTORS)
    count = parser.parse_args().objects
    with tempfile.TemporaryDirectory() as folder, stock_ray():
        class_row, events = user_class(count, Path(folder))
        stored_row, restore = stored(count, Path(folder) / "objects")
        rows = class_row, stored_row, *peers(count, Path(folder))
    print(table(("", "Creation, ms", "Memory with all replicas, KB", "Call, µs"), rows), end="\n\n")
    print(table(("", "Time, ms"), [*events, restore]))


if __name__ == "__main__":
    main()
