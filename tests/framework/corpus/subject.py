"""The base classes of the actors under test. Each public method that a subclass adds is one kind of code."""

import asyncio
import contextlib
import sys

import rayrdma

CLIENTS = {}
"""Each kind's client. As an attribute of its method, one would flag every call that uses ``getattr(self, kind)``."""
TO_CLOSE = vars(sys).setdefault("corpus_to_close", contextlib.ExitStack())
"""What replicas have opened. Each simulated replica imports this module again, so the stack is kept in `sys`."""


def kinds_of(cls):
    """Return the names of the public methods that a class itself defines."""
    return [name for name, value in vars(cls).items() if callable(value) and not name.startswith("_")]


class Subject:
    def __init__(self, size):
        self.records = {key: f"customer-{key:06}@shop.example" for key in range(size)}
        self.notes = []

    def visit(self, key, kind=None, *args):
        """Update a record, and rarely do more."""
        self.records[key] = self.records[key].swapcase()
        if kind is not None:
            getattr(self, kind)(*args)

    def keep(self, kind):
        self.notes.append(getattr(self, kind)())

    def schedule(self, kind, *args):
        rayrdma.send(getattr(self, kind), *args, after=0.5)

    @rayrdma.read
    def connect(self, kind, address):
        """Open a kind's client in the leader, so that the write under test opens nothing."""
        if (client := CLIENTS.get(kind)) is not None:
            client(address)

    @rayrdma.read
    def read_notes(self):
        return self.notes


class Awaiting:
    async def between_awaits(self, kind, *args):
        await asyncio.sleep(0.01)
        getattr(self, kind)(*args)
        await asyncio.sleep(0.01)


def uses(client):
    """Name the cached function that opens a kind's client, for `Subject.connect`."""

    def mark(method):
        CLIENTS[method.__name__] = client
        return method

    return mark
