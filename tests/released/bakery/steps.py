"""The tasks and the coroutines that the actors' methods use."""

import asyncio
import os
import time
from contextlib import asynccontextmanager
from contextvars import ContextVar

import ray

CUSTOMER = ContextVar("customer")
THIRTY_YEARS_S = 1e9


@ray.remote(num_cpus=0)
def bake(item):
    """Return an item, and when this task ran. A slow item does not finish while the files are written."""
    is_storing = "BAKERY_IS_STORING" in os.environ
    if is_storing and item.startswith("slow"):
        time.sleep(3600)
    return f"{item}, baked {'early' if is_storing else 'late'}"


@ray.remote(num_cpus=0)
class Scale:
    def weigh(self, item):
        return len(item)


@asynccontextmanager
async def tray(rows, name):
    rows.append(f"{name} starts")
    try:
        yield
    finally:
        rows.append(f"{name} ends")


async def when_set(event, value):
    await event.wait()
    return value


async def wait_in_many_ways(event, queue):
    async with asyncio.timeout(THIRTY_YEARS_S), asyncio.TaskGroup() as group:
        gathered = asyncio.gather(when_set(event, 1), asyncio.sleep(3600, 2))
        limited = group.create_task(asyncio.wait_for(when_set(event, 3), THIRTY_YEARS_S))
        shielded = asyncio.shield(queue.get())
        group.create_task(asyncio.wait([limited]))
    return [*await gathered, limited.result(), await shielded]
