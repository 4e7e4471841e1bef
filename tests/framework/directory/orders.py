"""The release that the actors and proxies of `test_proxy_values` run."""

import asyncio
import collections
import enum

import ray

Status = enum.Enum("Status", "NEW SHIPPED CANCELLED")
Line = collections.namedtuple("Line", "price count")


class Orders:
    def describe(self, status, line, references=()):
        return status.name, line.price, [ray.get(each) for each in references], Status.SHIPPED, Line(5, 2)

    def echo(self, value):
        return value


class AsyncOrders(Orders):
    async def echo(self, value):
        await asyncio.sleep(0.01)
        return value
