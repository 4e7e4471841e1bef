"""Common ways to use an actor, each beside its baseline: python -m benchmarks.patterns

The script alternates each case with its baseline for nine rounds. The quartiles are those of the rounds' medians, and
of each round's ratio. The first table times a ``.remote()`` call with its ``ray.get``. A task's first call is timed
inside the task, in a worker that has run such a task before. Passing on the result of a slow call may first have to
start a relay, which the medians do not show. The second table times direct writes. Their median depends on whether the
caller and the leader share a core, and so differs widely between tables.
"""

from __future__ import annotations

from typing import Any

import ray

import rayrdma
from benchmarks.pairs import Timed, pairs_table, timed
from rayrdma.actors.ray_support.cluster import ray_session

STATE_BYTES = 10_000


class Tally:
    def __init__(self, padding: int = 0) -> None:
        self.total = 0
        self.padding = bytes(padding)

    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @rayrdma.read
    def megabyte(self) -> bytes:
        return bytes(1_000_000)

    @rayrdma.by_state
    def add_by_state(self, amount: int) -> int:
        return self.add(amount)


class AsyncTally(Tally):
    async def add(self, amount: int) -> int:
        self.total += amount
        return self.total


@ray.remote
def identity(value: int) -> int:
    return value


def remote_call(actor: Any, argument: object = 1) -> Timed:
    return timed(lambda: ray.get(actor.add.remote(argument)))


def passed_on(actor: Any) -> Timed:
    return timed(lambda: ray.get(identity.remote(actor.add.remote(1))))


@ray.remote
def length(value: bytes) -> int:
    return len(value)


def large_passed_on(actor: Any) -> Timed:
    return timed(lambda: ray.get(length.remote(actor.megabyte.remote())))


@ray.remote
def time_first_call(actor: Any) -> float:
    return remote_call(actor)()


def first_call_of_a_task(actor: Any) -> Timed:
    return lambda: ray.get(time_first_call.remote(actor))


def main() -> None:
    ours = rayrdma.replicated(Tally).remote()
    plain = ray.remote(num_cpus=0)(Tally).remote()
    our_async = rayrdma.replicated(AsyncTally).remote()
    plain_async = ray.remote(num_cpus=0)(AsyncTally).remote()
    one = ray.put(1)
    by_remote = {
        "An ordinary method": (remote_call(ours), remote_call(plain)),
        "An `async` method that does not wait": (remote_call(our_async), remote_call(plain_async)),
        "A small `ObjectRef` as the argument": (remote_call(ours, one), remote_call(plain, one)),
        "A small result is passed on to a task": (passed_on(ours), passed_on(plain)),
        "A result of 1 MB is passed on to a task": (large_passed_on(ours), large_passed_on(plain)),
        "A task's first call through a given handle": (first_call_of_a_task(ours), first_call_of_a_task(plain)),
    }
    print(pairs_table("Plain actor", by_remote), end="\n\n")
    methods = {
        "In a pool": rayrdma.replicated(pool="tallies")(Tally).remote().add,
        "With `@rayrdma.by_state`, on 10 KB of state": rayrdma.replicated(Tally).remote(STATE_BYTES).add_by_state,
        "With `verify=True`": rayrdma.replicated(verify=True)(Tally).remote().add,
    }
    direct = {name: (timed(method, 1), timed(ours.add, 1)) for name, method in methods.items()}
    print(pairs_table("Stand-alone actor with the defaults", direct))


if __name__ == "__main__":
    with ray_session():
        main()
