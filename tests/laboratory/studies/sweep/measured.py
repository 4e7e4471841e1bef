"""Protocols whose metrics and samples are known in advance."""

import math

from rayrdma import Behaviour, Protocol, Record, Violation


class Ping(Record, frozen=True):
    value: int


def doubled(observation):
    return 2 * observation.protocol.k


class Pinger(Protocol):
    """Each other process sends ``k`` to process 0 every 10 ms. That notes the values, and how late they are."""

    name = "pinger"
    messages = (Ping,)
    metrics = (doubled,)
    problem = ()
    decides = elects = needs_memories = False
    recovers = True

    k = 1
    pings = 5
    label = "a"
    timeout = 1.0
    jitter = 0

    async def propose(self, value):
        process = self.process
        if process.id:
            for _ in range(self.pings):
                process.send(0, Ping(self.k))
                await process.sleep(10)
            return
        self.settled = True
        while True:
            _, ping = await process.receive(Ping)
            process.note("value", ping.value)
            process.note("delay_ms", process.now() % 10)


class Liar(Behaviour):
    name = "liar"

    async def run(self, value):
        self.process.send(0, Ping(99))


def awkward(observation):
    names = "messages", "k", "=1+1", "value.mean", "metric_x", "two\nlines", "<b>", "NA"
    return {name: number for number, name in enumerate(names)}


class Awkward(Pinger):
    name = "awkward"
    metrics = (awkward,)


def fragile(observation):
    return {1: 1, 2: math.nan}[observation.protocol.k]


class Fragile(Pinger):
    name = "fragile"
    metrics = (fragile,)


def few_values(observation):
    return Violation("few values", "one was 2") if observation.protocol.k == 2 else None


class Checked(Pinger):
    name = "checked"
    checks = (few_values,)


def first_value(observation):
    return observation.samples["value"].values[0] if observation.samples else None


class Once(Pinger):
    """Sends one ping, so that a lossy run may have neither a sample nor a metric."""

    name = "once"
    metrics = (first_value,)
    pings = 1
