"""Written for 8423f0c3: calls with an id are repeated, inspected, restored and cancelled, and their results expire."""

import asyncio
from collections import defaultdict

import ray

import rayrdma
from rayrdma.testing import SimulatedCluster


@rayrdma.replicated
class Orders:
    def __init__(self):
        self.started = []
        self.approved = defaultdict(asyncio.Event)

    async def place(self, order, amount):
        self.started.append(order)
        if amount < 0:
            raise ValueError("a negative amount")
        await self.approved[order].wait()
        return f"{order} costs {amount}"

    def approve(self, order):
        self.approved[order].set()
        return self.started


def expect(error_class, function, *args, **kwargs):
    try:
        print("returned", function(*args, **kwargs))
    except error_class:
        print(error_class.__name__)


with SimulatedCluster(seed=0) as cluster:
    orders = Orders.options(name="orders").remote()
    place = orders.place.options(call_id="a")
    orders.approve("a")
    print(place("a", 1), ray.get(place.remote("a", 1)), rayrdma.call_result(orders, "a"), sep=", ")
    expect(rayrdma.UsageError, place, "a", 2)
    expect(ValueError, orders.place.options(call_id="b"), "b", -1)
    orders.place.options(call_id="c", keep_seconds=5).remote("c", 3)
    orders.place.options(call_id="d").remote("d", 4)
    cluster.advance(1)
    expect(ray.exceptions.GetTimeoutError, rayrdma.call_result, orders, "c", timeout=1)

    cluster.restart()
    print(sorted((call.id, call.state, call.function) for call in rayrdma.list_calls(orders)))
    call = rayrdma.describe_call("orders", "c", variables=True)
    print(call.awaits, call.stack[0].variables["amount"])
    expect(ValueError, rayrdma.call_result, "orders", "b")
    print(rayrdma.cancel_call(orders, "d").state, rayrdma.cancel_call(orders, "a").state)
    expect(rayrdma.CallCancelled, rayrdma.call_result, orders, "d")
    print(orders.approve("c"), rayrdma.call_result(orders, "c"))
    cluster.advance(70)
    expect(rayrdma.UnknownCall, rayrdma.call_result, orders, "c")
    view = rayrdma.show_state(orders, "started")
    print(view.kind, view.length, [entry.value for entry in view.entries])
    print(repr(rayrdma.stop_actor("orders", delete=True)))
