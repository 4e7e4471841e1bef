"""A customer who keeps ordering books through the shop's web front."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus
from typing import Any

import httpx

from tests.leftovers import wait_for

TIMEOUT_S = 300
INTERVAL_S = 1.0


class Customer:
    """Repeats a request only if the server asks for that. Any other failure ends the test.

    Attributes:
        acknowledged: the ids of the orders that the server has accepted.
    """

    buying: Future[None]

    def __init__(self, client: httpx.Client) -> None:
        self.acknowledged: list[str] = []
        self.is_done = threading.Event()
        self._client = client
        self._turn = threading.Lock()

    def fill_basket(self, order_id: str) -> None:
        self._request("PUT", f"/baskets/{order_id}/book?quantity=2")

    def place(self, order_id: str) -> None:
        assert self._request("PUT", f"/orders/{order_id}")["cart"] == {"items": {"book": 2}}
        self.acknowledged.append(order_id)

    def buy(self) -> None:
        for number in itertools.count():
            with self._turn:
                if self.is_done.is_set():
                    return
                self.fill_basket(f"web-{number}")
                self.place(f"web-{number}")
            time.sleep(INTERVAL_S)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        with self._turn:
            yield

    def wait_for_orders(self) -> None:
        """Wait until new orders have been accepted, and the last of them is shipped."""
        wanted = len(self.acknowledged) + 3

        def has_ordered() -> bool:
            if self.buying.done():
                self.buying.result()
            return len(self.acknowledged) >= wanted

        wait_for(has_ordered, "new orders", TIMEOUT_S)
        self.wait_for_shipment(self.acknowledged[-1])

    def wait_for_shipment(self, order_id: str) -> dict[str, Any]:
        def finished() -> Any:
            order = self._request("GET", f"/orders/{order_id}")
            return order["stage"] not in ("accepted", "paid") and order

        order = wait_for(finished, f"the order {order_id}", TIMEOUT_S)
        assert order["stage"] == "shipped", order
        return order

    def _request(self, method: str, path: str) -> Any:
        deadline = time.monotonic() + TIMEOUT_S
        while (response := self._client.request(method, path)).status_code == HTTPStatus.SERVICE_UNAVAILABLE:
            assert time.monotonic() < deadline, response.text
            time.sleep(INTERVAL_S)
        assert response.is_success, response.text
        return response.json()


@contextlib.contextmanager
def ordering(url: str) -> Iterator[Customer]:
    """Keep a customer ordering in the background. Each request has a new connection, so that all workers get some."""
    client = httpx.Client(base_url=url, timeout=TIMEOUT_S, headers={"Connection": "close"}, trust_env=False)
    with client, ThreadPoolExecutor(1) as executor:
        customer = Customer(client)
        customer.buying = executor.submit(customer.buy)
        try:
            yield customer
        finally:
            customer.is_done.set()
        customer.buying.result()
