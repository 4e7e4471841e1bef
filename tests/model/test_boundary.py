"""What crosses between simulated processes. The differential test shows that Ray carries the same."""

import dataclasses
import functools

import numpy as np
import pytest

from rayrdma import Experiment, Protocol, Record, Region, ScalingConfig, everyone, explore
from rayrdma.model.errors import ProtocolError
from rayrdma.model.regions import Value


class Slot(Record):
    ballot: int
    value: Value = None


class Items(Record):
    items: list[int]


def nested(levels):
    return functools.reduce(lambda inner, _: [inner], range(levels), 0)


def protocol_of(act):
    class Mine(Protocol):
        name = "mine"
        messages = (Slot, Items)
        elects = False
        problem = ()

        @classmethod
        def regions(cls, n):
            return [
                Region("slot", 2, everyone(n), of=Slot),
                Region("items", 2, everyone(n), of=list[int]),
                Region("any", 1, everyone(n), register_bytes=2000),
            ]

        async def propose(self, value):
            self.process.decide(await act(self.process))

    return Mine


def run(act, n=2):
    return Experiment(protocol_of(act), scaling=ScalingConfig(n, 1)).run()


REFUSED = {
    "Expected `int`, got `str`": lambda process: process.send(0, Slot("one")),
    "region 'slot': Expected `int`, got": lambda process: process.compare_and_swap(0, "slot", 0, None, Slot(None)),
    "Expected `array`, got `int`": lambda process: process.write_range(0, "slot", 0, [Slot(1), 2]),
    "Slot would arrive as list": lambda process: process.write(0, "any", 0, Slot(1)),
    "set would arrive as list": lambda process: process.send(0, Slot(1, (0, {1}))),
    "function cannot be encoded": lambda process: process.send(0, Slot(1, nested)),
    "more than 64 bits": lambda process: process.send(0, Slot(2**127 - 1)),
    "send this Slot: it is nested more than 200 deep": lambda process: process.send(0, Slot(1, nested(1000))),
    "region 'any': it is nested more than 200 deep": lambda process: process.write(0, "any", 0, nested(201)),
    "decision cannot be recorded: it is nested": lambda process: process.decide(nested(300)),
    "await it first": lambda process: process.decide(process.read(0, "any", 0)),
    "note cannot be recorded": lambda process: process.note("what", object()),
    "the limit is 16 MiB": lambda process: process.send(0, Slot(1, bytes(20 << 20))),
    "sends a str, which its protocol does not declare": lambda process: process.send(0, "text"),
    "passes 1.0 as a process": lambda process: process.send(1.0, Slot(1)),
    "passes 0.0 as a register": lambda process: process.read(0, "slot", 0.0),
    "addresses process 2, but the run has p0 to p1": lambda process: process.send(2, Slot(1)),
    "addresses memory -1, but the run has m0 to m0": lambda process: process.read(-1, "slot", 0),
    "passes 'p0' as a sender": lambda process: process.receive(Slot, sender="p0"),
    "decides in slot -1": lambda process: process.decide("a", slot=-1),
    "sleeps for nan": lambda process: process.sleep(float("nan")),
}


@pytest.mark.parametrize("text", REFUSED)
def test_what_cannot_cross_is_one_line_that_names_the_call(text):
    call = REFUSED[text]

    async def act(process):
        await call(process)

    with pytest.raises(ProtocolError) as raised:
        run(act)
    assert text in str(raised.value)
    assert f"{__file__}, line {call.__code__.co_firstlineno}," in str(raised.value)
    assert "\n" not in str(raised.value)


@pytest.mark.parametrize(
    ("sent", "arrived"),
    [(np.int64(7), 7), ((1, "a"), [1, "a"]), (nested(199), nested(199)), (bytes(16_000_000), bytes(16_000_000))],
    ids=["numpy", "tuple", "deep", "long"],
)
def test_a_value_arrives_as_its_declared_type(sent, arrived):
    async def act(process):
        process.send(np.int64(process.id), Slot(np.int32(1), sent))
        _, slot = await process.receive(Slot)
        return type(slot.ballot) is int and type(slot.value) is type(arrived) and slot.value == arrived

    assert run(act, 1).decisions == {"p0": True}


def test_nobody_holds_the_senders_list_or_another_receivers():
    async def act(process):
        if process.id == 0:
            items = [1]
            process.broadcast(Items(items))
            items.append(2)
            process.send(1, Items(items))
        got = (await process.receive(Items))[1].items
        got.append(process.id)
        return got + ((await process.receive(Items))[1].items if process.id == 1 else [])

    assert run(act, 3).decisions == {"p0": [1, 0], "p1": [1, 1, 1, 2], "p2": [1, 2]}


async def change_what_was_stored(process):
    items = [process.id]
    written = process.write(0, "items", process.id, items)
    items.append(9)
    await written
    (await process.read(0, "items", process.id)).append(8)
    (await process.read_region(0, "items"))[process.id].append(7)
    (await process.compare_and_swap(0, "items", process.id, None, [])).append(6)
    assert await process.read(0, "items", process.id) == [process.id]
    return "done"


def test_nobody_holds_the_list_in_a_register():
    assert run(change_what_was_stored).verdict == "decided"
    assert explore(protocol_of(change_what_was_stored), 50, processes=2, memories=1, faults=[]).verdict == "done"


class Chain(Record):
    rest: "Chain | None" = None


def test_a_recursive_type_has_the_same_limit_of_nesting():
    async def act(process):
        process.send(0, functools.reduce(lambda rest, _: Chain(rest), range(250), None))

    with pytest.raises(ProtocolError, match="nested more than 200 deep"):
        Experiment(type("Mine", (protocol_of(act),), {"messages": (Chain,)})).run()


class Members(Record):
    members: frozenset[int]


def test_a_message_that_is_changed_and_sent_again_arrives_changed():
    async def act(process):
        message = Members({0})
        process.send(0, message)
        message.members.add(1)
        process.send(0, message)
        return [sorted((await process.receive(Members))[1].members) for _ in range(2)]

    mine = type("Mine", (protocol_of(act),), {"messages": (Members,)})
    assert Experiment(mine, scaling=ScalingConfig(1, 1)).run().decisions == {"p0": [[0], [0, 1]]}


@dataclasses.dataclass(unsafe_hash=True)
class Box:
    count: int


class Boxes(Record):
    boxes: tuple[Box | None, ...]


def test_a_type_that_is_hashable_but_can_change_is_refused():
    with pytest.raises(ProtocolError, match="Box is hashable but can change; declare it with frozen=True"):
        Experiment(type("Mine", (protocol_of(None),), {"messages": (Boxes,)})).run()


def test_a_swap_expects_the_nan_that_it_has_read():
    async def act(process):
        await process.write(0, "any", 0, float("nan"))
        await process.compare_and_swap(0, "any", 0, float("nan"), 1.0)
        return await process.read(0, "any", 0)

    assert run(act, 1).decisions == {"p0": 1.0}


def test_none_empties_a_register_of_any_type():
    async def act(process):
        await process.write(0, "slot", 0, Slot(1))
        await process.write(0, "slot", 0, None)
        return await process.compare_and_swap(0, "slot", 0, None, Slot(2)), await process.read(0, "slot", 0)

    assert run(act, 1).decisions == {"p0": (None, Slot(2))}
