"""Tasks and actors for a method to call, and replicated classes that run any function as a method."""

import asyncio
import time

import ray
from ray.exceptions import RaySystemError

import rayrdma


@ray.remote(num_cpus=0)
def double(value, seconds=0):
    time.sleep(seconds)
    return 2 * value


@ray.remote(num_cpus=0)
def apply(function, *args):
    return function(*args)


@ray.remote(num_cpus=0)
class Office:
    def __init__(self, *notes):
        self.notes = [*notes]

    def note(self, text, seconds=0):
        self.notes.append(text)
        time.sleep(seconds)
        return len(self.notes)

    def noted(self):
        return self.notes


class Plain:
    def __init__(self, kept=None):
        self.kept = kept

    def run(self, function, *args):
        return function(self, *args)

    def keep(self, function, *args):
        self.kept = function(self, *args)

    @rayrdma.read
    def look(self, function):
        return function(self)

    @rayrdma.read
    def get(self):
        return self.kept


class Async(Plain):
    async def wait(self, function, *args):
        return await function(self, *args)


class Account:
    def __init__(self):
        self.money, self.entries = 100, []

    def add(self, amount, entry=None):
        if self.money + amount < 0:
            raise ValueError("not enough money")
        self.money += amount
        self.entries.append(entry)
        return self.money

    async def add_later(self, amount, entry=None, seconds=1):
        await asyncio.sleep(seconds)
        return self.add(amount, entry)

    @rayrdma.read
    def books(self):
        return self.money, self.entries


class Bank:
    def __init__(self, accounts):
        self.accounts, self.started, self.finished = accounts, [], []

    async def transfer(self, entry, amount):
        self.started.append(entry)
        await self.accounts[entry % 2].add.remote(-amount, entry)
        await self.accounts[1 - entry % 2].add_later.remote(amount, entry)
        self.finished.append(entry)

    def progress(self):
        return sorted(self.started), sorted(self.finished)


def create(cls, *args, name=None, **options):
    return rayrdma.replicated(**options)(cls).options(name=name).remote(*args)


def check_identities(actor):
    """Check that references equal their originals after they have passed through an `Async` actor."""
    actor.keep(lambda self: {ray.put(1), *apply.options(num_returns=2).remote(divmod, 7, 2)})
    theirs = actor.run(lambda self: sorted(self.kept, key=str))
    assert {*theirs} == actor.get()
    assert sorted(ray.get([double.remote(ref) for ref in ray.wait(theirs, num_returns=3)[0]])) == [2, 2, 6]
    assert actor.run(lambda self, refs: self.kept == refs, ray.get(apply.remote(set, theirs)))
    ours = [ray.put(1), double.remote(1), actor.run.remote(bool)]
    assert {*ours} == actor.run(lambda self, refs: {*refs}, ours)

    async def wraps(self):
        pending = double.remote(2)
        (unwrapped,) = await ray.put([pending])
        return unwrapped == pending, await unwrapped

    assert actor.wait(wraps) == (True, 4)


class Unloadable:
    """Can be copied only ``hops`` times, until ``path`` exists."""

    def __init__(self, path, hops):
        self.path = path
        self.hops = hops

    def __setstate__(self, state):
        self.__init__(state["path"], state["hops"] - 1)
        if self.hops < 0 and not self.path.exists():
            raise ImportError("it is not installed")


@ray.remote(num_cpus=0)
def receive(function, *args, number):
    return function(*args)


def check_system_errors(actor, path, sleep):
    """Check that a `Plain` actor retries a message that Ray cannot load, but none whose task raises the same error."""

    def raises():
        raise RaySystemError("of the task")

    def wait_for(condition):
        for _ in range(300):
            if condition(actor.status().messages):
                return
            sleep(0.2)
        raise AssertionError(actor.status().messages)

    actor.run(lambda self: rayrdma.send(receive, raises))
    actor.run(lambda self: rayrdma.send(receive, lambda: ray.get(ray.put(Unloadable(path, 0)))))
    wait_for(lambda messages: messages.failed == 2)
    actor.run(lambda self: rayrdma.send(receive, bool, Unloadable(path, 1)))
    wait_for(lambda messages: "cannot load the call" in str(messages))
    path.touch()
    wait_for(lambda messages: (messages.due, messages.failed) == (0, 2))


class Client:
    def __init__(self, name):
        self.name = name
        self.connection = (each for each in ())


def register():
    ray.util.register_serializer(Client, serializer=lambda client: client.name, deserializer=Client)


class Registering(Plain):
    def __init__(self):
        register()
