"""The actors that `store_guild.py` stores. Their source has the names that 8daa4824 still accepted.

Only that release can import this file. Later ones run the copy in the archive.
"""

import asyncio
import os
from contextlib import suppress

import ray

import rayrdma
from rayrdma import *  # noqa: F403
from rayrdma.checks import history
from rayrdma.replication.machine import now


@rayrdma.replicated(shares="guild")
class Purse:
    def __init__(self):
        self.coins = 0
        self.notes = []

    def add(self, coins):
        self.coins += coins
        return self.coins

    def note(self):
        from rayrdma.faults.plan import parse_crashes

        self.notes.append((str(*parse_crashes(f"p{len(self.notes)}@0")), history.__name__, now() > 0))
        return [crash for crash, _, _ in self.notes]


@rayrdma.step
def pay(purse, coins):
    return rayrdma.together((purse.add, coins), (purse.add, 0))[1]


@rayrdma.step
def found_branch():
    purse, count = Purse.options(shares="branch").remote(), rayrdma.Counter(shares="branch")
    results = together((purse.add, 1), (count.add, 2), purse.note)  # noqa: F405
    purse.stop()
    count.stop()
    return results


@rayrdma.step
async def hang(purse):
    if "GUILD_IS_STORING" in os.environ:
        await asyncio.sleep(3600)
    return purse.add(1000)


@rayrdma.step
async def ask_step_worker():
    return rayrdma.together.__name__


def ask_task():
    return together.__name__  # noqa: F405


class Treasurer:
    def __init__(self, purse):
        self.purse = purse
        self.approved = asyncio.Event()
        self.payments = []

    def pay(self, coins):
        self.payments.append(pay(self.purse, coins))
        return self.payments

    def found_branch(self):
        return found_branch()

    async def pay_when_approved(self, coins):
        await self.approved.wait()
        return rayrdma.together.__name__, pay(self.purse, coins)

    async def ask_workers(self):
        return await ask_step_worker(), await ray.remote(num_cpus=0)(ask_task).remote()

    async def give_up(self):
        with suppress(TimeoutError):
            await asyncio.wait_for(hang(self.purse), 1)

    def approve(self):
        self.approved.set()
