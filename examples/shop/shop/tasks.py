"""The Ray tasks that book parcels and send mail.

A task runs again if it is in flight when the actor's leader is lost, so every request has an idempotency key.
"""

import ray

from shop import pricing, providers
from shop.catalog import load_catalog
from shop.models import Order


@ray.remote
def ship(order: Order) -> str:
    """Book a parcel, and return its tracking number."""
    catalog = load_catalog()
    grams = sum(catalog[name].grams * quantity for name, quantity in order.cart.items.items())
    booking = providers.send("carrier", order.id, {"grams": grams, "postage_cents": pricing.SHIPPING_CENTS})
    return f"parcel-{booking.key}"


@ray.remote
def send_mail(key: str, text: str) -> None:
    providers.send("mail", key, {"text": text})
