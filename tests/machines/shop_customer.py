"""A program on machine 0 for `tests.machines.shop`: it places and approves orders, and records what it sees.

It catches no error, so a single failed call ends the run.
"""

from __future__ import annotations

import functools
import itertools
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import ray
from shop.models import Cart, Order, Stage

import rayrdma
from rayrdma.framework.caller.refs.ray_actors import gateways_of

ORDER_INTERVAL_S = 1.0
POLL_INTERVAL_S = 0.2
STATUS_INTERVAL_S = 2.0
WAITING_ORDERS = 5
"""How many orders wait before the oldest is approved, apart from those that wait until the shop closes."""
BOOK = Cart(items={"book": 1})
DESK = Cart(items={"desk": 1})


def append(file: Path, **fields: Any) -> None:
    with file.open("a") as output:
        output.write(json.dumps(fields) + "\n")


class Customer:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.shop = rayrdma.get_actor("shop")
        self.orders: dict[str, Order] = {order.id: order for order in self.shop.list_orders()}

    def call(self, method: str, *args: Any) -> None:
        began = time.time()
        result = getattr(self.shop, method)(*args)
        ended = time.time()
        if isinstance(result, Order):
            self.orders[result.id] = result
            result = result.model_dump()
        append(self.folder / "calls", method=method, began=began, ended=ended, result=result)

    def write(self, method: str, *args: Any) -> None:
        """Make a call between two quotes, which show the release that has executed it."""
        self.call("quote", BOOK)
        self.call(method, *args)
        self.call("quote", BOOK)

    def orders_at(self, *stages: Stage) -> list[str]:
        return [order.id for order in self.orders.values() if order.stage in stages]

    def poll(self) -> None:
        """Read the oldest orders that are being processed. The quote notices a pause when there is none."""
        time.sleep(POLL_INTERVAL_S)
        self.call("quote", BOOK)
        for order_id in self.orders_at(Stage.ACCEPTED, Stage.PAID)[:3]:
            self.call("get_order", order_id)

    def buy(self, name: str) -> None:
        """Place orders until the shop closes. Half of them need approval, and a tenth of those get it at the end."""
        for number in itertools.count():
            if (self.folder / "closed").exists():
                return
            next_at = time.monotonic() + ORDER_INTERVAL_S
            suffix = "" if number % 20 else "-late"
            self.write("place", f"{name}-{number}{suffix}", BOOK if number % 2 else DESK)
            waiting = [order_id for order_id in self.orders_at(Stage.WAITING) if not order_id.endswith("-late")]
            if len(waiting) > WAITING_ORDERS:
                self.write("decide", waiting[0], True)
            while time.monotonic() < next_at:
                self.poll()

    def finish(self) -> None:
        """Approve all waiting orders, and record every order once none is being processed."""
        for order_id in self.orders_at(Stage.WAITING):
            self.write("decide", order_id, True)
        while self.orders_at(Stage.ACCEPTED, Stage.PAID):
            self.poll()
        for order in self.shop.list_orders():
            append(self.folder / "orders", **order.model_dump())


@functools.cache
def machine_of(gateway: str, pid: int) -> int:
    """Return the machine of a replica. Its pid is part of the cache's key, because a restart may move it."""
    node = ray._private.state.actors(gateways_of("shop")[gateway]._actor_id.hex())["Address"]
    return int(node["IPAddress"].rpartition(".")[2]) - 1


def record_status(shop: rayrdma.Handle, file: Path) -> None:
    began = time.time()
    status = shop.status()
    leader = None
    name = next((name for name, replica in status.replicas.items() if replica and replica is status.leader), None)
    if status.whole:
        leader = {"machine": machine_of(name, status.leader.pid), "pid": status.leader.pid}
    append(
        file,
        began=began,
        ended=time.time(),
        leader=name and [name, status.leader.pid],
        healthy_leader=leader,
        elections=status.leaders,
        version=status.version,
        background=status.tasks.background,
        older_code=status.tasks.older_code,
        problems=[*status.tasks.failures, *status.nondeterministic.items()],
    )


def main(folder: Path, name: str) -> None:
    ray.init(log_to_driver=False, logging_level="error")
    customer = Customer(folder)
    shop = rayrdma.get_actor("shop")
    executor = ThreadPoolExecutor()
    buying = executor.submit(customer.buy, name)
    try:
        while not buying.done():
            record_status(shop, folder / "status")
            time.sleep(STATUS_INTERVAL_S)
    finally:
        (folder / "closed").touch()  # after an error, the other thread would keep this process alive
    buying.result()
    customer.finish()
    record_status(shop, folder / "status")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
