"""The shop's command line. Each command is a short Ray job: python -m shop --help"""

from collections import Counter

import ray
import typer

import rayrdma
from shop.catalog import load_catalog
from shop.models import Cart, Order
from shop.service import Shop

NAME = "shop"

app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)


@app.command()
def deploy(remind_every_s: float = 3600) -> None:
    """Create the shop, unless it exists. It outlives this job."""
    ray.init(logging_level="error")
    shop = Shop.options(name=NAME, get_if_exists=True).remote(load_catalog(), remind_every_s)
    print(f"the shop runs version {shop.status().version}")


@app.command()
def upgrade(let_finish: bool = False, restart: list[str] | None = None) -> None:
    """Switch the running shop to this job's code."""
    shop = connect()
    shop.upgrade(Shop, let_finish=let_finish, restart=restart or [])
    print(f"the shop runs version {shop.status().version}")


@app.command()
def upgrade_web() -> None:
    """Switch the web front's actor to this job's code."""
    from shop.web import Baskets, baskets  # imported late: this connects to Ray and gets the actors

    baskets.upgrade(Baskets)
    print(f"the baskets run version {baskets.status().version}")


@app.command()
def quote(products: list[str]) -> None:
    """Print the price of some products."""
    print(f"{connect().quote(Cart(items=Counter(products)))} cents")


@app.command()
def place(order_id: str, products: list[str]) -> None:
    """Order some products."""
    show(connect().place(order_id, Cart(items=Counter(products))))


@app.command()
def approve(order_id: str) -> None:
    """Approve an order, and wait until it has been processed."""
    shop = connect()
    shop.decide(order_id, approved=True)
    show(shop.wait(order_id))


@app.command()
def reject(order_id: str) -> None:
    """Reject an order."""
    show(connect().decide(order_id, approved=False))


@app.command()
def orders() -> None:
    """Print all orders."""
    for order in connect().list_orders():
        show(order)


def connect() -> rayrdma.Handle:
    ray.init(logging_level="error")
    return rayrdma.get_actor(NAME)


def show(order: Order) -> None:
    print(order.model_dump_json(exclude_none=True))


if __name__ == "__main__":
    try:
        app()
    except (ValueError, rayrdma.UsageError) as error:
        raise SystemExit(f"shop: {error}") from None
