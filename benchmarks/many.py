"""What thousands of objects cost, beside one that is alone, Redis and Ray's actors: ``python -m benchmarks.many``."""

import argparse
import contextlib
import os
import shutil
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from itertools import cycle, pairwise
from pathlib import Path

import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.actors.replicated.caller.refs.actor_ref import find_running_actor
from rayrdma.results.quantities import percentile
from tests.actors.bank import Account
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled
from tests.actors.replicated.persistence.test_storing import lose

ACTORS, ROUNDS, CALLS = 50, 80, 250


def memory(*pids):
    """Bytes of these processes; what they share counts in part."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines())
    return 1024 * sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))


def pids(handle):
    return [replica.pid for replica in wait_for(lambda: settled(handle), "all replicas")]


def make(what, one, count, holders):
    """Make so many, call each once, and say what that costs."""
    before, began = memory(*holders), time.perf_counter()
    made = [one(f"{what} {number}") for number in range(count)]
    took = time.perf_counter() - began
    for each in made:
        call(each)
    time.sleep(1)  # followers catch up
    size = (memory(*holders) - before) / count
    print(f"{count:,} x {what}: made in {1e3 * took / count:.2f} ms each, {size / 1e3:.1f} KB each", flush=True)
    return made


def call(one):
    if isinstance(one, rayrdma.Lock):
        one.acquire()
        return one.release()
    return one.add() if isinstance(one, rayrdma.Counter) else one.put(1)


def compare(ways):
    """Time calls by turns, so that all meet the same machine. The first one is the measure of the others."""
    times = {what: [] for what in ways}
    turns = {what: cycle(objects) for what, objects in ways.items()}
    for _ in range(ROUNDS):
        for what, turn in turns.items():
            for _ in range(CALLS):
                one, began = next(turn), time.perf_counter()
                call(one)
                times[what].append(time.perf_counter() - began)
    # A call takes up to three times as long in rounds in which the kernel has caller and leader on one processor.
    rounds = {
        what: [statistics.median(each[at : at + CALLS]) for at in range(0, len(each), CALLS)]
        for what, each in times.items()
    }
    figures = {
        what: (percentile(rounds[what], 25), statistics.median(each), percentile(each, 99))
        for what, each in times.items()
    }
    first = next(iter(figures.values()))
    for what, each in figures.items():
        quick, p50, p99 = (f"{1e6 * own:.0f} us, {own / other:.2f} x" for own, other in zip(each, first, strict=True))
        print(f"  {what}: in the quickest quarter of rounds {quick}; p50 {p50}; p99 {p99}", flush=True)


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
        self._actor = ray.remote(num_cpus=0)(Account._kind).remote()

    def put(self, amount):
        return ray.get(self._actor.put.remote(amount))

    def pid(self):
        return ray.get(self._actor.__ray_call__.remote(lambda _: os.getpid()))


def costs(count, folder):
    holders = [*pids((first := rayrdma.Counter(storage_path=""))._actor)]
    counters = make("Counter", lambda name: rayrdma.Counter(name, storage_path=""), count, holders)
    locks = make("Lock", lambda name: rayrdma.Lock(name, storage_path=""), count, holders)
    print(f"the pool's processes take {memory(*holders) / 1e6:.0f} MB, and this one {memory(os.getpid()) / 1e6:.0f} MB")
    alone = [rayrdma.Counter(shares=None), rayrdma.Lock(shares=None), rayrdma.replicated(Account._kind).remote()]
    holders = pids(account := Account.remote())
    accounts = make("Account", lambda name: Account.options(name=name, storage_path="").remote(), count, holders)
    compare({"a Counter alone": alone[:1], "one in the pool": [first], "each in turn": counters})
    compare({"a Lock alone, acquired and released": alone[1:2], "one in the pool": locks[:1], "each in turn": locks})
    compare({"an Account alone": alone[2:], "one in the pool": [account], "each in turn": accounts})
    began = time.perf_counter()
    for a, b in pairwise(accounts[: CALLS + 1]):
        rayrdma.together((a.take, 1), (b.put, 1))
    print(f"a step over two takes {1e6 * (time.perf_counter() - began) / CALLS:.0f} us")
    began = time.perf_counter()
    for a, b in zip(accounts, accounts[::-1], strict=True):
        a.send(b, 0)
    wait_for(lambda: not find_running_actor(account.status().pool).status().messages.due, "all messages")
    print(f"{count / (time.perf_counter() - began):,.0f} calls a second that each send a message, with its delivery")
    neighbours(accounts, folder)
    if shutil.which("redis-server"):
        with redis(folder) as (server, pid):
            keys = make("key of one Redis", lambda name: Key(server, name), count, [pid])
            compare({"each Counter in turn": counters, "each key in turn": keys})
    began, actors = time.perf_counter(), []
    for _ in range(ACTORS):
        actors.append(Plain())
        actors[-1].put(1)
    took, size = time.perf_counter() - began, memory(*(actor.pid() for actor in actors))
    print(f"{ACTORS} x Ray actor: made in {1e3 * took / ACTORS:.0f} ms each, {size / ACTORS / 1e3:,.0f} KB each")
    compare({"each Ray actor in turn": actors, "each Counter in turn": counters})
    for each in *alone, find_running_actor(first._actor.status().pool):
        each.stop()
    for actor in actors:
        ray.kill(actor._actor)


def neighbours(accounts, folder):
    """How long the others wait at the most while one misbehaves."""
    never = folder / "never"
    ways = {"never ends": ("wait_for", never), "ends its process": ("die_without", never), "grows": ("keep", 50 << 20)}
    for bad, (what, (method, argument)) in zip(accounts[1:], ways.items(), strict=False):
        pids(accounts[0])

        def misbehave(method=getattr(bad, method), argument=argument):  # noqa: B008
            with contextlib.suppress(GetTimeoutError):
                method.options(timeout=5)(argument)

        (thread := threading.Thread(target=misbehave)).start()
        longest = 0.0
        while thread.is_alive():
            began = time.perf_counter()
            accounts[0].put(1)
            longest = max(longest, time.perf_counter() - began)
            time.sleep(0.002)
        print(f"a neighbour {what}: others wait {longest:.2f} s at the most", flush=True)
        bad.stop()
    find_running_actor(accounts[0].status().pool).stop()


def stored(count, folder):
    holders = pids((first := rayrdma.Counter("first", storage_path=folder))._actor)
    make("stored Counter", lambda name: rayrdma.Counter(name, storage_path=folder), count, holders)
    lose((status := first._actor.status()).pool, status.leader.pid)
    began = time.perf_counter()
    last = rayrdma.Counter(f"stored Counter {count - 1}", storage_path=folder)
    assert last.value() == 1
    print(f"their storage is opened in {time.perf_counter() - began:.1f} s")
    find_running_actor(last._actor.status().pool).stop()


def main():
    parser = argparse.ArgumentParser(description="Measure many objects in a pool.")
    parser.add_argument("--objects", type=int, default=10_000)
    count = parser.parse_args().objects
    with ray_session(), tempfile.TemporaryDirectory() as folder:
        costs(count, Path(folder))
        stored(count, Path(folder) / "objects")


if __name__ == "__main__":
    main()
