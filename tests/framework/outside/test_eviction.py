"""A workflow that has charged an account never charges it again, whether it continues or is evicted (rule D6)."""

import asyncio
import hashlib
import os
from collections import OrderedDict

import pytest

import rayrdma
from rayrdma.testing import SimulatedCluster


class Account:
    spent = 0

    def charge(self, amount):
        self.spent += amount
        return self.spent


class Shop:
    def __init__(self, account):
        self.account = account
        self.approved = asyncio.Event()
        self.packed = asyncio.Event()

    async def place(self, items, new_label):
        self.task = asyncio.create_task(self.order(items, new_label))

    async def order(self, items, new_label):
        await self.account.charge.remote(sum(items.values()))
        await self.approved.wait()
        label = new_label()
        return [(item, label) for item in items if await self.packed.wait()]

    def approve(self):
        self.approved.set()

    async def report(self):
        """Have an effect after an awaited call, which evicts the blockers at once."""
        spent = await self.account.charge.remote(0)
        os.listdir("/")
        return spent

    async def pack(self):
        self.packed.set()
        return await self.task


def shop_with_order(cluster, items, new_label):
    account = rayrdma.replicated(Account).options(name="account").remote()
    shop = rayrdma.replicated(Shop).options(name="shop").remote(account)
    shop.place(items, new_label)
    cluster.advance(1)
    return shop


def check_charged_once(cluster, shop):
    shop.approve()
    for _ in range(3):
        assert shop.report() == 30
        cluster.advance(1)


@pytest.mark.slow
def test_a_workflow_that_loops_over_an_ordered_dict_continues():
    with SimulatedCluster() as cluster:
        shop = shop_with_order(cluster, OrderedDict(book=10, pen=20), str)
        check_charged_once(cluster, shop)
        cluster.kill_leader(shop)
        assert shop.pack() == [("book", ""), ("pen", "")]
        assert shop.report() == 30
        assert not shop.status().tasks.failures


@pytest.mark.sampled
@pytest.mark.parametrize("fault", ["none", "failover", "restore"])
def test_an_evicted_workflow_fails_in_the_log_the_status_and_its_waiter(fault, caplog):
    with SimulatedCluster() as cluster:
        shop = shop_with_order(cluster, {"book": 10, "pen": 20}, hashlib.sha256)
        if fault == "failover":
            cluster.kill_leader(shop)
        if fault == "restore":
            cluster.restart()
        check_charged_once(cluster, shop)
        (failure,) = shop.status().tasks.failures
        assert failure.startswith("the background task order was cancelled, because")
        assert "the variable label in Shop.order cannot be copied" in failure
        assert failure in caplog.text
        with pytest.raises(rayrdma.CallCancelled, match="the background task order was cancelled"):
            shop.pack()
