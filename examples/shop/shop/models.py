"""The data that the shop stores, and exchanges with its callers and tasks."""

from enum import StrEnum

from pydantic import BaseModel, Field, PositiveInt


class Product(BaseModel):
    cents: PositiveInt
    grams: PositiveInt


Catalog = dict[str, Product]


class Cart(BaseModel):
    items: dict[str, PositiveInt] = Field(min_length=1, description="The quantity of each product")


class Stage(StrEnum):
    WAITING = "waiting"
    ACCEPTED = "accepted"
    PAID = "paid"
    SHIPPED = "shipped"
    REJECTED = "rejected"
    EXPIRED = "expired"
    FAILED = "failed"


class Order(BaseModel):
    id: str = Field(pattern=r"^[\w-]+$")
    cart: Cart
    stage: Stage
    charged_cents: int | None = None
    parcel: str | None = None
    error: str | None = None
