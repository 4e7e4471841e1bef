"""The price of a cart, which the actor quotes and charges."""

from shop.models import Cart, Catalog

SHIPPING_CENTS = 490


def total_cents(cart: Cart, catalog: Catalog) -> int:
    if unknown := sorted(cart.items.keys() - catalog.keys()):
        raise ValueError(f"the catalog has no {', '.join(unknown)}")
    return SHIPPING_CENTS + sum(catalog[name].cents * quantity for name, quantity in cart.items.items())
