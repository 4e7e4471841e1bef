"""The web front: python -m uvicorn shop.web:app --workers 2

Each of the server's workers imports this module, and gets the same two actors. Every request is safe to repeat.
"""

from http import HTTPStatus
from typing import Any

import ray
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, PositiveInt
from ray.exceptions import RayError

import rayrdma
from shop.models import Cart, Order

TIMEOUT_S = 30


class Basket(BaseModel):
    items: dict[str, PositiveInt] = {}


@rayrdma.replicated
class Baskets:
    """What customers have selected but not ordered yet. A basket's id becomes that of its order."""

    def __init__(self) -> None:
        self.baskets: dict[str, Basket] = {}

    def select(self, order_id: str, product: str, quantity: int) -> Basket:
        basket = self.baskets.setdefault(order_id, Basket())
        basket.items[product] = quantity
        return basket

    @rayrdma.read
    def find(self, order_id: str) -> Basket | None:
        return self.baskets.get(order_id)

    def discard(self, order_id: str) -> None:
        self.baskets.pop(order_id, None)


ray.init(address="auto", logging_level="error")
try:
    shop = rayrdma.get_actor("shop")
except ValueError as error:
    raise SystemExit(f"shop: {error}; run `python -m shop deploy` first") from None
baskets = Baskets.options(name="baskets", get_if_exists=True).remote()
app = FastAPI(title="Shop")


@app.put("/baskets/{order_id}/{product}")
async def select(order_id: str, product: str, quantity: PositiveInt = 1) -> Basket:
    """Set the quantity of a product in a basket."""
    await call(shop.quote, Cart(items={product: quantity}))  # fails if the catalog lacks the product
    return await call(baskets.select, order_id, product, quantity)


@app.put("/orders/{order_id}", response_model_exclude_none=True)
async def place(order_id: str) -> Order:
    """Order a basket."""
    basket = await call(baskets.find, order_id)
    if basket is None:  # an earlier attempt may have ordered it
        return await call(shop.get_order, order_id)
    order = await call(shop.place, order_id, Cart(items=basket.items))
    await call(baskets.discard, order_id)
    return order


@app.get("/orders/{order_id}", response_model_exclude_none=True)
async def get_order(order_id: str) -> Order:
    """Show how far an order has come."""
    return await call(shop.get_order, order_id)


async def call(method: Any, *args: Any) -> Any:
    """Call an actor without blocking the server's event loop."""
    return await method.options(timeout=TIMEOUT_S).call_async(*args)


@app.exception_handler(ValueError)
async def refuse(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, HTTPStatus.BAD_REQUEST)


@app.exception_handler(RayError)
@app.exception_handler(rayrdma.EnvironmentProblem)
async def ask_to_repeat(request: Request, error: Exception) -> JSONResponse:
    """Respond to a call whose outcome is unknown, because it timed out or its actor was stopped meanwhile."""
    return JSONResponse({"detail": str(error)}, HTTPStatus.SERVICE_UNAVAILABLE, {"Retry-After": "1"})
