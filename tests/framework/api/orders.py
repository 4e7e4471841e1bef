"""An actor with workflows, for the tests of ids, tracebacks and inspection."""

import asyncio
import json

import ray

import rayrdma


@rayrdma.step
async def ship(order):
    await asyncio.sleep(1000)


@rayrdma.step
def parse_in_step(text):
    return json.loads(text)


class Orders:
    def __init__(self):
        self.approved = asyncio.Event()
        self.runs = []
        self.cleaned = []

    async def place(self, order, extra=None):
        self.runs.append(order)
        try:
            await self.approved.wait()
        finally:
            self.cleaned.append(order)
        return self.receipt(order)

    def receipt(self, order):
        if order == "bad":
            try:
                json.loads(order)
            except ValueError as error:
                raise KeyError(order) from error
        return {"order": order, "run": len(self.runs)}

    async def start(self, order, name=None):
        asyncio.create_task(self.place(order), name=name)  # noqa: RUF006

    async def pad(self, size):
        return "x" * int(size)

    async def deliver(self, how, other):
        reference = ship(1) if other is None else other.place.remote("inner")
        if how == "wait":
            return await asyncio.wait([asyncio.ensure_future(reference)])
        if how == "group":
            async with asyncio.TaskGroup() as group:
                return group.create_task(asyncio.wait_for(reference, 5000))
        if how == "generator":
            return [each async for each in self._results(reference)]
        wrappers = {"gather": asyncio.gather, "shield": asyncio.shield, "wait_for": lambda r: asyncio.wait_for(r, 5000)}
        return await wrappers.get(how, lambda r: r)(reference)

    async def _results(self, reference):
        yield await asyncio.wait([asyncio.ensure_future(reference)])

    async def keep_locals(self, order):
        parameters = locals()
        await self.approved.wait()
        return sorted(parameters)

    async def clean_slowly(self):
        try:
            await asyncio.Event().wait()
        finally:
            await self.approved.wait()

    async def fail_beside_a_generator(self):
        async for _ in self._results(asyncio.sleep(0)):
            try:
                await asyncio.create_task(self.place("bad"))
            except KeyError as error:
                self.cleaned.append(getattr(error, "__notes__", None))
                raise

    async def forward(self, other, order, call_id):
        return await other.place.options(call_id=call_id).remote(order)

    async def parse(self, other):
        return parse_in_step("{") if other is None else await other.parse.remote(None)

    def tell(self, other, order, call_id):
        rayrdma.send(other.place.options(call_id=call_id) if call_id else other.receipt, order)

    def approve(self):
        self.approved.set()

    def history(self):
        return self.runs, self.cleaned


def create(name="orders", **options):
    return rayrdma.replicated(**options)(Orders).options(name=name).remote()


def abandon(orders, order, call_id, **options):
    """Start a call with an id, and give up waiting for it."""
    try:
        orders.place.options(call_id=call_id, timeout=0.5, **options)(order)
    except ray.exceptions.GetTimeoutError as error:
        return str(error)
    raise AssertionError("the call has not waited")
