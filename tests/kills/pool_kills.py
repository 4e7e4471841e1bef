"""The processes of a pool killed at random moments, while a thousand objects in it are called in every way.

Each caller counts in objects of its own, so what it is told shows calls that were lost, carried out twice, or out of
order. One more moves money between accounts, by steps and by messages, and their sum has to stay.
"""

import asyncio
import os
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import ray

import rayrdma
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.laboratory.results.quantities import percentile
from tests.framework.bank import Account
from tests.kills.object_kills import PAUSE, STOPPED, settled
from tests.leftovers import wait_for

KILLS, OBJECTS, MONEY, AT_ONCE = 20, 1_000, 10, 5


class PoolKills:
    """One pool after the other."""

    leaders = KILLS
    transports = ("shm",)

    def __init__(self):
        self.killed = self.calls = self.messages = 0
        self.longest = []

    def run(self, transport, number, rng, kills=KILLS, objects=OBJECTS):
        counters = [rayrdma.Counter(pool="bank") for _ in range(objects // 5)]
        remote, in_loop = ([Account.remote() for _ in range(objects // 5)] for _ in range(2))
        accounts = [Account.remote(MONEY) for _ in range(2 * objects // 5)]
        self._over, self._rounds, self._waited = threading.Event(), [0] * 4, 0.0

        async def in_a_loop(one):
            return await asyncio.gather(*(one.put.call_async(1) for _ in range(AT_ONCE)))

        with asyncio.Runner() as loop, ThreadPoolExecutor() as threads:
            callers = [
                threads.submit(self._count, 0, counters, lambda one: [one.add()]),
                threads.submit(
                    self._count, 1, remote, lambda one: ray.get([one.put.remote(1) for _ in range(AT_ONCE)])
                ),
                threads.submit(self._count, 2, in_loop, lambda one: loop.run(in_a_loop(one))),
                threads.submit(self._pay, accounts, random.Random(rng.random())),
            ]
            try:
                for kill in range(kills):
                    self._kill(accounts[0], kill, rng, callers)
            finally:
                self._over.set()
        for caller in callers:
            caller.result()
        pool = find_running_actor(accounts[0].status().pool)
        wait_for(lambda: pool.status().leader and pool.status().messages == rayrdma.MailStatus(), "the last messages")
        assert sum(rayrdma.transaction(*(one.get for one in accounts))) == MONEY * len(accounts), (
            "money is lost, or twice"
        )
        assert not pool.status().objects.moved, "an object was taken for the cause of a death"
        self.killed += kills
        pool.stop()

    def _kill(self, member, kill, rng, callers):
        replicas = wait_for(lambda: settled(member), "all replicas, and one of them to lead")
        time.sleep(rng.random() / 10)  # at no special moment
        pid, self._waited = rng.choice([each.pid for each in replicas if each.leads == (kill % 5 < 4)]), 0.0
        if kill % 10 == 3:
            os.kill(pid, signal.SIGSTOP)
            time.sleep(STOPPED)
            os.kill(pid, signal.SIGCONT)
        else:
            os.kill(pid, signal.SIGKILL)
        before = [*self._rounds]
        wait_for(
            lambda: (
                all(now > then + 1 for now, then in zip(self._rounds, before, strict=True))
                or any(caller.done() for caller in callers)
            ),
            "all callers to go on",
        )
        self.longest.append(self._waited)

    def _count(self, caller, objects, add):
        told = [0] * len(objects)
        while not self._over.wait(PAUSE):
            place, began = self._rounds[caller] % len(objects), time.monotonic()
            answers = add(objects[place])
            if caller == 0:
                self._waited = max(self._waited, time.monotonic() - began)
            assert answers == [*range(told[place] + 1, told[place] + 1 + len(answers))], "lost, twice or out of order"
            told[place] += len(answers)
            self._rounds[caller] += 1
            self.calls += len(answers)

    def _pay(self, accounts, rng):
        while not self._over.wait(PAUSE / 5):
            (a, b), amount, way = rng.sample(accounts, 2), rng.randint(1, MONEY), rng.randrange(3)
            with suppress(ValueError):  # it has too little
                if way == 0:
                    rayrdma.transaction((b.put, amount), (a.take, amount))
                elif way == 1:
                    a.pay(b, amount)
                else:
                    a.send(b, amount, after=rng.choice((0, 0.02)))
                    self.messages += 1
            self._rounds[3] += 1

    def summary(self):
        p50, p99 = (1000 * percentile(self.longest, percent) for percent in (50, 99))
        return (
            f"{self.calls} calls, {self.messages} messages, each once and in order; the sum has stayed; the longest "
            f"direct wait after each, p50 and p99: {p50:.0f} and {p99:.0f} ms"
        )
