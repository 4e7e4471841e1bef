"""The replicated actor, which holds the orders and runs a workflow for each."""

import asyncio
import logging
import uuid

import httpx
from ray.exceptions import RayError

import rayrdma
from shop import payments, pricing, tasks
from shop.models import Cart, Catalog, Order, Stage

APPROVAL_FROM_CENTS = 50_000
APPROVAL_TIMEOUT_S = 2 * 24 * 3600

logger = logging.getLogger(__name__)


@rayrdma.replicated
class Shop:
    def __init__(self, catalog: Catalog, remind_every_s: float) -> None:
        self.catalog = catalog
        self.remind_every_s = remind_every_s
        self.orders: dict[str, Order] = {}
        self.workflows: dict[str, asyncio.Task[None]] = {}
        self.decisions: dict[str, asyncio.Event] = {}
        self.reminders = asyncio.create_task(self._remind())

    @rayrdma.read
    def quote(self, cart: Cart) -> int:
        """Return the current price of a cart, in cents."""
        return pricing.total_cents(cart, self.catalog)

    @rayrdma.read
    def get_order(self, order_id: str) -> Order:
        if order_id not in self.orders:
            raise ValueError(f"there is no order {order_id}")
        return self.orders[order_id]

    @rayrdma.read
    def list_orders(self) -> list[Order]:
        return list(self.orders.values())

    def place(self, order_id: str, cart: Cart) -> Order:
        """Start an order's workflow. The caller chooses the id, so that it can safely place the order again."""
        if order := self.orders.get(order_id):
            if order.cart != cart:
                raise ValueError(f"order {order_id} exists with other items")
            return order
        needs_approval = self.quote(cart) >= APPROVAL_FROM_CENTS
        order = Order(id=order_id, cart=cart, stage=Stage.WAITING if needs_approval else Stage.ACCEPTED)
        self.orders[order_id] = order
        if needs_approval:
            self.decisions[order_id] = asyncio.Event()
        self.workflows[order_id] = asyncio.create_task(self._fulfil(order), name=order_id)
        return order

    def decide(self, order_id: str, approved: bool) -> Order:
        """Approve or reject a waiting order."""
        order = self.get_order(order_id)
        if order.stage is not Stage.WAITING:
            raise ValueError(f"order {order_id} does not wait for approval; it is {order.stage}")
        order.stage = Stage.ACCEPTED if approved else Stage.REJECTED
        self.decisions[order_id].set()
        return order

    async def wait(self, order_id: str) -> Order:
        """Return an order when its workflow has ended."""
        if workflow := self.workflows.get(order_id):
            await asyncio.shield(workflow)  # a caller that gives up must not cancel the order
        return self.get_order(order_id)

    async def _fulfil(self, order: Order) -> None:
        """Process one order. After a failover, an upgrade or a restore, it continues at the `await` it had reached."""
        try:
            if order.id in self.decisions:
                await self._wait_for_decision(order)
            if order.stage is Stage.ACCEPTED:
                key = str(uuid.uuid4())  # drawn outside the step, so that a repeat of the step has the same key
                order.charged_cents = await payments.charge(order.id, self.quote(order.cart), key)
                order.stage = Stage.PAID
                order.parcel = await tasks.ship.remote(order)
                order.stage = Stage.SHIPPED
        except (httpx.HTTPError, rayrdma.EnvironmentProblem, RayError) as error:
            order.stage = Stage.FAILED
            order.error = f"{type(error).__name__}: {error}"
        except asyncio.CancelledError:
            order.error = f"cancelled while it was {order.stage}"
            order.stage = Stage.FAILED
            raise
        finally:
            del self.workflows[order.id]

    async def _wait_for_decision(self, order: Order) -> None:
        try:
            async with asyncio.timeout(APPROVAL_TIMEOUT_S):
                await self.decisions[order.id].wait()
        except TimeoutError:
            order.stage = Stage.EXPIRED
        finally:
            del self.decisions[order.id]

    async def _remind(self) -> None:
        """Remind the approver periodically while orders wait."""
        while True:
            await asyncio.sleep(self.remind_every_s)
            if self.decisions:
                text = f"Orders that wait for approval: {len(self.decisions)}"
                try:
                    await tasks.send_mail.remote(f"reminder-{uuid.uuid4()}", text)
                except RayError:
                    logger.exception("The reminder was not sent")
