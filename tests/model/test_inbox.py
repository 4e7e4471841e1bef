"""An index of the waiting receives changes only what a message costs."""

import random

import pytest

from rayrdma.model import process as process_module
from rayrdma.model.inbox import IndexedReceives
from rayrdma.model.regions import Record
from tests.model.hand import HandProcess


class Ping(Record, frozen=True):
    number: int


class LoudPing(Ping, frozen=True):
    pass


class Pong(Record, frozen=True):
    number: int


def play(seed):
    """Start and fence receiving tasks and deliver messages at random. Return the process, and what each task got."""
    rng, process, tasks = random.Random(seed), HandProcess(), []

    async def receive(types, sender):
        return await process.receive(*types, sender=sender)

    for number in range(600):
        if (action := rng.random()) < 0.55:
            types = rng.choice([(Ping,), (LoudPing,), (Pong,), (Ping, Pong)])
            tasks.append(process.run(receive(types, rng.choice([None, *range(6)]))))
        elif action < 0.7 and tasks:
            rng.choice(tasks).fence()
        else:
            process.deliver(rng.randrange(4), rng.choice([Ping, LoudPing, Pong])(number))
    for task in tasks:
        task.fence()
    return process, [task.value if task.done else None for task in tasks]


@pytest.mark.parametrize("seed", range(5))
def test_the_index_gives_each_message_to_the_same_receive_as_a_scan(seed, monkeypatch):
    process, indexed = play(seed)
    assert isinstance(process._receivers, IndexedReceives)
    monkeypatch.setattr(process_module, "MAX_SCANNED_RECEIVES", 10**6)
    assert play(seed)[1] == indexed


def test_abandoned_receives_for_a_silent_sender_do_not_pile_up():
    process, _ = play(0)

    async def receive():
        await process.receive(Ping, sender=99)

    for number in range(1000):
        process.run(receive()).fence()
        process.deliver(0, Pong(number))
    assert len(process._receivers) < 400


def play_late(seed):
    """Create receives, and await, abandon and await them again at random. Return what each got."""
    rng, process, receives, tasks = random.Random(seed), HandProcess(), [], {}

    async def wait_for(receive):
        await receive

    async def wait_for_either(receive, event):
        await process.first(1, [receive, event])

    async def set_event(event):
        event.set(None)

    process.run(set_event(process.event()))
    for number in range(600):
        if (action := rng.random()) < 0.25 or not receives:
            receives.append(process.receive(rng.choice([Ping, LoudPing, Pong]), sender=rng.choice([None, 0, 1, 9])))
        elif action > 0.85:
            process.deliver(rng.randrange(2), rng.choice([Ping, LoudPing, Pong])(number))
        elif (receive := rng.choice(receives[-8:])) in tasks:
            task, event = tasks.pop(receive)
            task.fence() if event is None else process.run(set_event(event))
        else:
            event = rng.choice([None, process.event()])
            tasks[receive] = process.run(wait_for(receive) if event is None else wait_for_either(receive, event)), event
    for task, _ in tasks.values():
        task.fence()
    return process, [receive.value if receive.done else None for receive in receives]


@pytest.mark.parametrize("seed", range(5))
def test_the_index_treats_a_receive_that_is_awaited_late_as_a_scan_does(seed, monkeypatch):
    monkeypatch.setattr(process_module, "MAX_SCANNED_RECEIVES", 0)
    process, indexed = play_late(seed)
    assert isinstance(process._receivers, IndexedReceives)
    monkeypatch.setattr(process_module, "MAX_SCANNED_RECEIVES", 10**6)
    assert play_late(seed)[1] == indexed
