"""Checks that the shop uses no more resources over time: ``python -m tests.examples.shop.soak --minutes 20``.

The shop runs on a stock Ray of its own. It gets one order a second, calls that time out, calls with ids, short-lived
callers, and a kill of its leader every minute. The run fails if an acknowledged order is lost, or if a gauge at the end
exceeds `MAX_RATIO` times its value after a quarter of the time, apart from the orders that the shop keeps.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import multiprocessing
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from tests import heads
from tests.examples.shop.gauges import FILES, MEMORY, SHARED_MEMORY, THREADS, read_gauges
from tests.examples.shop.payments import payment_service
from tests.examples.shop.releases import EXAMPLE, read_requests
from tests.leftovers import MARK, wait_for
from tests.ports import free_port
from tests.ray_home import use_ray_home

MAX_RATIO = 1.2
ORDER_INTERVAL_S, CALLER_INTERVAL_S, KILL_INTERVAL_S = 1.0, 15.0, 60.0
TIMEOUT_S = 300
SHORT_TIMEOUT_S = 0.05
"""Shorter than a payment, so that a call which waits for its order times out."""
KEEP_ID_S = 20.0
PAYMENT_S = 0.2
SAMPLES, SAMPLE_INTERVAL_S = 5, 1.0
REPLICAS = 3
MB_PER_ORDER = {MEMORY: REPLICAS * 2_000 / 1e6, SHARED_MEMORY: 3 * 200 / 1e6, FILES: 0, THREADS: 0}
"""What a kept order may use: 2,000 bytes of objects in each replica, and three times its pickle of 200 bytes."""
SHORT_LIVED_CALLER = """
import os, sys
from shop.__main__ import connect
from shop.models import Cart

shop = connect()
shop.place(sys.argv[1], Cart(items={"book": 1}))
print(sys.argv[1], flush=True)
shop.wait.remote(sys.argv[1])
if sys.argv[2] == "crash":
    os._exit(0)
"""


class Reading(NamedTuple):
    orders: int
    gauges: dict[str, float]


class Load:
    """Orders from the shop, and kills its leader.

    Attributes:
        acknowledged: the ids of the orders that the shop has accepted.
    """

    def __init__(self, shop: rayrdma.Handle, cart: Any) -> None:
        self.acknowledged: list[str] = []
        self.timeouts = 0
        self.kills = 0
        self.callers = 0
        self._shop = shop
        self._cart = cart
        self._numbers = itertools.count()

    def run(self, seconds: float) -> None:
        """Apply the load for some time. The first failed call ends it."""
        stop = threading.Event()

        def repeat(action: Callable[[], None], interval_s: float) -> None:
            try:
                due = time.monotonic() + interval_s / 2
                while not stop.wait(due - time.monotonic()):
                    due = time.monotonic() + interval_s
                    action()
            finally:
                stop.set()

        actions = (self.order, ORDER_INTERVAL_S), (self._run_caller, CALLER_INTERVAL_S), (self._kill, KILL_INTERVAL_S)
        with ThreadPoolExecutor(len(actions)) as executor:
            running = [executor.submit(repeat, *each) for each in actions]
            try:
                stop.wait(seconds)
            finally:
                stop.set()
        for each in running:
            each.result()

    def order(self) -> None:
        number = next(self._numbers)
        order_id = f"order-{number}"
        self._shop.place.options(timeout=TIMEOUT_S)(order_id, self._cart)
        self.acknowledged.append(order_id)
        # A timeout cancels a call without an id, and leaves one with an id running.
        call_id = {"call_id": order_id, "keep_seconds": KEEP_ID_S} if number % 2 else {}
        try:
            self._shop.wait.options(timeout=SHORT_TIMEOUT_S, **call_id)(order_id)
        except GetTimeoutError:
            self.timeouts += 1
        if number % 4 == 1:  # nobody collects the results of the other ids
            self._shop.wait.options(timeout=TIMEOUT_S, **call_id)(order_id)

    def _run_caller(self) -> None:
        self.callers += 1
        ending = "crash" if self.callers % 2 else "exit"
        command = [sys.executable, "-B", "-c", SHORT_LIVED_CALLER, f"caller-{self.callers}", ending]
        caller = subprocess.run(command, cwd=EXAMPLE, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert caller.returncode == 0, caller.stderr
        self.acknowledged.append(f"caller-{self.callers}")

    def _kill(self) -> None:
        os.kill(healthy_status(self._shop).leader.pid, signal.SIGKILL)
        self.kills += 1


def healthy_status(shop: rayrdma.Handle) -> Any:
    def check() -> Any:
        status = shop.status()
        return status.whole and status.leader and status

    return wait_for(check, "the shop to be healthy", TIMEOUT_S)


def measure(shop: rayrdma.Handle, load: Load, mark: str) -> Reading:
    """Let the orders finish, and return each gauge's lowest value, which leaves out forks and closing connections."""
    load.order()  # a new leader starts its step worker only for its first payment
    wait_for(lambda: "_fulfil" not in healthy_status(shop).tasks.background, "the orders to finish", TIMEOUT_S)
    samples = []
    for _ in range(SAMPLES):
        time.sleep(SAMPLE_INTERVAL_S)
        samples.append(read_gauges(mark))
    print(f"after {len(load.acknowledged)} orders: {samples[-1].processes}", flush=True)
    return Reading(len(load.acknowledged), {name: min(each.totals[name] for each in samples) for name in MB_PER_ORDER})


def compare(early: Reading, late: Reading) -> list[str]:
    """Print both readings, and return a line for each gauge that has grown too much."""
    problems = []
    print(f"{'':14}{'quarter':>10}{'end':>10}{'ratio':>8}{'new orders':>12}{'ratio without them':>20}")
    for name, before in early.gauges.items():
        after = late.gauges[name]
        allowance = MB_PER_ORDER[name] * (late.orders - early.orders)
        ratio = (after - allowance) / before
        print(f"{name:14}{before:10.1f}{after:10.1f}{after / before:8.2f}{allowance:12.1f}{ratio:20.2f}")
        if ratio > MAX_RATIO:
            problems.append(f"{name} grew to {ratio:.2f} times its value")
    return problems


def check_orders(shop: rayrdma.Handle, acknowledged: list[str], folder: Path) -> list[str]:
    """Return a line for each acknowledged order that was not shipped, or not paid with exactly one key."""
    stages = {order.id: str(order.stage) for order in shop.list_orders()}
    requests = read_requests(folder)
    problems = []
    for order_id in acknowledged:
        keys = {run["key"] for run in requests.get(("payment", order_id), ())}
        if (stage := stages.get(order_id, "lost")) != "shipped" or len(keys) != 1:
            problems.append(f"{order_id} is {stage}, and was paid with {len(keys)} keys")
    return problems


@contextlib.contextmanager
def running_shop(folder: Path, mark: str) -> Iterator[rayrdma.Handle]:
    """Run the payment service, a Ray whose processes have a mark, and the shop."""
    port = free_port()
    os.environ.update(
        PYTHONPATH=str(EXAMPLE),
        RAYRDMA_STORAGE_PATH=str(folder / "actors"),
        SHOP_PROVIDERS_DIR=str(folder / "providers"),
        SHOP_PAYMENTS_URL=f"http://127.0.0.1:{port}",
    )
    os.environ[MARK] = mark
    sys.path.insert(0, str(EXAMPLE))
    with payment_service(folder, port, PAYMENT_S), heads.head(folder, "--include-dashboard=false") as address:
        os.environ["RAY_ADDRESS"] = address
        try:
            import_module("shop.__main__").deploy()
            yield rayrdma.get_actor("shop")
        finally:
            ray.shutdown()


def soak(folder: Path, mark: str, minutes: float) -> list[str]:
    """Run the shop under load, print the figures, and return the problems."""
    with running_shop(folder, mark) as shop:
        load = Load(shop, import_module("shop.models").Cart(items={"book": 1}))
        load.run(60 * minutes / 4)
        early = measure(shop, load, mark)
        load.run(60 * minutes * 3 / 4)
        late = measure(shop, load, mark)
        print(f"{late.orders} orders, {load.timeouts} timeouts, {load.callers} short-lived callers, {load.kills} kills")
        return compare(early, late) + check_orders(shop, load.acknowledged, folder)


def main() -> None:
    parser = argparse.ArgumentParser(description="Check that the shop's use of resources does not grow.")
    parser.add_argument("--minutes", type=float, default=20)
    minutes = parser.parse_args().minutes
    mark = secrets.token_hex(4)
    folder = Path(tempfile.mkdtemp(prefix=f"rr-{mark}-", dir="/tmp"))  # `tests.leftovers` looks for this name
    print(f"a failed run leaves its logs and records in {folder}", flush=True)
    os.environ.update(heads.authenticate(folder))  # Ray reads this when it is imported, so the driver is a new process
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as driver:
        problems = driver.submit(soak, folder, mark, minutes).result()
    if problems:
        sys.exit("\n".join(problems))
    print("no gauge grew too much, and every acknowledged order was shipped")
    shutil.rmtree(folder)


if __name__ == "__main__":
    use_ray_home()
    main()
