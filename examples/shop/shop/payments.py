"""The step that pays through the HTTP service at SHOP_PAYMENTS_URL."""

import functools
import os

import httpx

import rayrdma
from shop import pricing

TIMEOUT_S = 30


@functools.cache
def client() -> httpx.AsyncClient:
    return httpx.AsyncClient(base_url=os.environ["SHOP_PAYMENTS_URL"], timeout=TIMEOUT_S)


@rayrdma.step
async def charge(order_id: str, cents: int, key: str) -> int:
    """Charge for an order, and return the cents that the service has taken.

    If the leader is lost while this step is in flight, it runs again with the same idempotency key.
    """
    payment = {"order": order_id, "cents": cents, "shipping_cents": pricing.SHIPPING_CENTS}
    response = await client().post("/charges", json=payment, headers={"Idempotency-Key": key})
    return response.raise_for_status().json()["cents"]
