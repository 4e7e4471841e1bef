"""Find a lost update with a simulated cluster, and check its fix: pytest examples/test_tickets.py"""

import pytest

import rayrdma


@rayrdma.replicated
class Tickets:
    def __init__(self, count):
        self.count = count

    @rayrdma.read
    def left(self):
        return self.count

    def set_left(self, count):
        self.count = count

    def take(self):
        if self.count == 0:
            return False
        self.count -= 1
        return True


async def buy_with_two_calls(tickets):
    left = await tickets.left.call_async()
    if left == 0:
        return False
    await tickets.set_left.call_async(left - 1)
    return True


async def buy_with_one_call(tickets):
    return await tickets.take.call_async()


@pytest.mark.simulated_cluster(seeds=10, faults=True)
@pytest.mark.parametrize("buy", [buy_with_two_calls, buy_with_one_call])
def test_the_last_ticket_is_sold_once(simulated_cluster, buy):
    tickets = Tickets.remote(1)
    sold = simulated_cluster.run(buy(tickets), buy(tickets))
    assert sold.count(True) == 1
