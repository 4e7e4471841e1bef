"""The Ray tasks that do the shop's I/O.

A task runs again if it is in flight when the actor's leader is lost, so every request has an idempotency key.
"""

import ray

from shop import pricing, providers
from shop.catalog import load_catalog
from shop.models import Catalog, Order


@ray.remote
def charge(order: Order, catalog: Catalog) -> int:
    """Charge the current price of an order, and return it in cents."""
    payment = providers.send("payment", order.id, cents=pricing.total_cents(order.cart, catalog))
    return payment.body["cents"]


@ray.remote
def ship(order: Order) -> str:
    """Book a parcel, and return its tracking number."""
    catalog = load_catalog()
    grams = sum(catalog[name].grams * quantity for name, quantity in order.cart.items.items())
    booking = providers.send("carrier", order.id, grams=grams)
    return f"parcel-{booking.key}"


@ray.remote
def send_mail(key: str, text: str) -> None:
    providers.send("mail", key, text=text)
