"""The classes in `files/1556f0b7/blob-ids`, whose stored checksums cover the ids of blobs."""

import asyncio
import zlib

import rayrdma


class ForCallers:
    """A result that the actor cannot load, so that only the checksum of its bytes is stored."""

    def __init__(self, content):
        self.content = content

    def __reduce__(self):
        return int, (self.content,)


class Silo:
    def __init__(self):
        self.items = []

    def add(self, value):
        self.items.append(value)
        return value

    def wrap(self):
        return ForCallers(self.items[0])

    def forward(self, other):
        rayrdma.send(other.add, self.items[0], then=self.add)

    @rayrdma.read
    def checksums(self):
        return [zlib.crc32(each) for each in self.items]


class WaitingSilo(Silo):
    async def add_later(self, value):
        await asyncio.sleep(0.1)
        return self.add(value)

    async def ask(self, other):
        self.reference = other.add_later.remote(self.items[0])
        return self.add(await self.reference)
