"""The kernels of the shm transport in every order of their steps that matters, judged by the model's own memory.

Three ways to find a bad schedule: one party is stopped after any of its steps while another one works (all such);
two parties are interleaved with two switches (all such; of more pairs of calls in `make soak`); and random schedules
with kills. And these have to catch every one of the mutants below.
"""

from __future__ import annotations

import itertools
import random
import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any

import pytest

from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ, WRITE
from rayrdma.model.permissions import LegalChange, Permission
from rayrdma.model.regions import Region
from rayrdma.transports.shm import words
from tests.schedules import schedules

from .shm_steps import SOURCE, Call, Steps, World, linearizable, permission_of, random_schedule

N = 3


def always(process: int, region: str, old: Permission, new: Permission) -> bool:
    return True


def from_the_one_before(process: int, region: str, old: Permission, new: Permission) -> bool:
    """A policy that depends on the present permission: it has to be evaluated on the one that is replaced."""
    return new.writers == {process} and old.writers == {(process - 1) % N}


def slots(legal_change: LegalChange) -> Region:
    return Region("slots", 2, permission_of([0], N), bytes, legal_change, register_bytes=16)


FREE, IN_TURN = slots(always), slots(from_the_one_before)


def value(number: int) -> bytes:
    return struct.pack("<q", number) * 2


# Every place to be stopped at, and every two places to switch at

Spec = tuple[Any, ...]
FIRST: dict[str, Spec] = {
    "write": (0, WRITE, 0, value(1)),
    "read": (0, READ, 0),
    "swap": (0, COMPARE_AND_SWAP, 0, (value(9), value(2))),
    "change": (0, CHANGE_PERMISSION, 0, permission_of([0, 1], N)),
    "reset": (N, "reset", 0, None, 1),
    "crash": (N, "crash"),
}
SECOND: dict[str, list[Spec]] = {
    "takeover": [(1, CHANGE_PERMISSION, 0, permission_of([1], N)), (1, READ, 0)],
    "write": [(1, WRITE, 0, value(3))],
    "read": [(1, READ, 0)],
    "swap": [(1, COMPARE_AND_SWAP, 0, (value(9), value(4)))],
}
DUELS: dict[str, tuple[list[Spec], list[Spec]]] = {
    **{f"{one}, {other}": ([FIRST[one]], SECOND[other]) for one in FIRST for other in SECOND},
    # The record that the writer looks at is filled anew, for a change that takes its permission away later on.
    "writes, two changes": (
        [(1, WRITE, 0, value(5)), (1, WRITE, 0, value(6))],
        [(0, CHANGE_PERMISSION, 0, permission_of([0, 1], N)), (0, CHANGE_PERMISSION, 0, permission_of([0], N))],
    ),
    "swaps, two changes": (
        [(1, COMPARE_AND_SWAP, 0, (value(9), value(5))), (1, COMPARE_AND_SWAP, 0, (value(9), value(6)))],
        [(0, CHANGE_PERMISSION, 0, permission_of([0, 1], N)), (0, CHANGE_PERMISSION, 0, permission_of([0], N))],
    ),
    # What the swap compares with was written when its process had no right to swap any more.
    "swap, takeover and write": (
        [(0, COMPARE_AND_SWAP, 0, (value(9), value(2)))],
        [(1, CHANGE_PERMISSION, 0, permission_of([1], N)), (1, WRITE, 0, value(3)), (1, READ, 0)],
    ),
    # The buffer that the reader copies is filled anew.
    "read, two writes": ([(2, READ, 0)], [(0, WRITE, 0, value(6)), (0, WRITE, 0, value(7))]),
}


def calls(specs: Iterable[Spec]) -> list[Call]:
    return [Call(*spec) for spec in specs]


@cache
def prepared(source: str) -> tuple[World, bytes, int, int, list[Call]]:
    """A world in which register 0 holds value 9, and processes 0, who saw to that, and 1 may write; and its content."""
    world = World(FREE, N, source)
    before = calls([(0, WRITE, 0, value(8)), (0, WRITE, 0, value(9)), FIRST["change"]])
    world.run([world.party(before)], itertools.repeat(0))
    return world, bytes(world.ram), world.used, world.clock, list(world.history)


def started(source: str = SOURCE) -> World:
    """The prepared world, as if nothing had happened in it since."""
    world, ram, world.used, world.clock, history = prepared(source)
    world.ram[:], world.history = ram, list(history)
    return world


def goes_well(world: World) -> bool:
    """Whether the model explains the world so far, and what is in its registers."""
    world.run([world.party(calls([(2, READ, 0), (2, READ, 1)]))], itertools.repeat(0))
    return linearizable(FREE, world.history)


def walk(world: World, party: Steps, steps: int) -> bool:
    """Let one party alone do so many steps; whether it had so many to do."""
    for _ in range(steps):
        world.clock += 1
        try:
            next(party)
        except StopIteration:
            return False
    return True


@pytest.mark.sampled
@pytest.mark.parametrize("victim", FIRST)
@pytest.mark.parametrize("wakes", [False, True])
def test_who_is_stopped_after_any_step_blocks_nobody(victim: str, wakes: bool) -> None:
    for stop in itertools.count(1):
        world = started()
        party = world.party(calls([FIRST[victim]]))
        under_way = walk(world, party, stop)
        world.run([world.party(calls(itertools.chain(*SECOND.values())))], itertools.repeat(0), limit=2_000)
        if wakes:
            world.run([party], itertools.repeat(0))
        assert goes_well(world), f"stopped after {stop} steps: {world.history}"
        if not under_way:
            break


def duel(name: str, source: str = SOURCE) -> Iterator[str]:
    """All runs in which the first goes some steps, the second some, and then each to its end: those that go wrong."""
    for one in itertools.count(1):
        for other in itertools.count(1):
            world = started(source)
            first, second = (world.party(calls(specs)) for specs in DUELS[name])
            first_under_way = walk(world, first, one)
            second_under_way = walk(world, second, other)
            try:
                world.run([first], itertools.repeat(0), limit=2_000)
                world.run([second], itertools.repeat(0), limit=2_000)
                if not goes_well(world):
                    yield f"{name}, switching after {one} and {other} steps: {world.history}"
            except AssertionError as error:
                yield f"{name}, switching after {one} and {other} steps: {error}"
            if not second_under_way:
                break
        if not first_under_way:
            break


# Random schedules

HABITS = ((WRITE,), (READ,), (CHANGE_PERMISSION,), (WRITE, READ, CHANGE_PERMISSION, COMPARE_AND_SWAP))


def play(seed: int, source: str = SOURCE) -> bool:
    """One random run; whether the model explains it.

    Raises:
        AssertionError: it has no end.
    """
    rng = random.Random(seed)
    region = rng.choice((FREE, IN_TURN))
    world = World(region, N, source)
    sequence = rng.choice((0, 0, 2**39 - 2, -2)) * words.SEQUENCE_ONE  # the last two are about to wrap around
    for holder in range(world.layout.holders):
        world.set(world.base + world.layout.holder(holder), sequence | holder)
    world.set(world.base, sequence)
    registers = rng.choice((1, 2))
    numbers = itertools.count(1)
    habits = [rng.choice(HABITS) for _ in range(N)]

    def call(process: int, instance: int) -> Call:
        kind = rng.choice(habits[process])
        if kind == CHANGE_PERMISSION:
            writers = rng.choice(([process], [process, (process + 1) % N], [0, 1, 2]))
            return Call(process, kind, 0, permission_of(writers, N), instance)
        number = next(numbers)
        argument = {WRITE: value(number), READ: None}.get(
            kind, (rng.choice((None, value(rng.randrange(1, number + 1)))), value(number))
        )
        return Call(process, kind, rng.randrange(registers), argument, instance)

    calls = [[call(process, 0) for _ in range(rng.choice((2, 3, 4)))] for process in range(N)]
    owner = rng.random()
    if owner < 0.2:
        calls.append([Call(N, "reset", instance=1)])
        calls[2] += [call(2, 1) for _ in range(2)]
    elif owner < 0.35:
        calls.append([Call(N, "crash", instance=0)])
    parties = [world.party(one) for one in calls]
    parties += [world.successor(parties[process], [call(process, 0), call(process, 0)]) for process in (0, 1)]
    world.run(parties, random_schedule(rng, rng.choice((0, 0.02, 0.1))))
    return linearizable(region, world.history)


def caught(source: str, seeds: Iterable[int]) -> Iterator[str]:
    for seed in seeds:
        try:
            if not play(seed, source):
                yield f"seed {seed}: no order of effects explains the answers"
        except AssertionError as error:
            yield f"seed {seed}: {error}"


@pytest.mark.slow
def test_random_schedules() -> None:
    assert next(caught(SOURCE, schedules(1_000)), None) is None


def within(function: str, old: str, new: str) -> tuple[str, str]:
    """One place of several: the function, and with the mistake in it."""
    rest = SOURCE[SOURCE.index(f" {function}(Word ") :]
    text = rest[: rest.index("\n}\n")]
    assert old in text, f"there is no {old!r} any more in {function}"
    return text, text.replace(old, new)


FORCE, REFUSE = "in_force(region, permission)", ")\n                return -REFUSED"
SAYS, FILLS = "    poke(buffer + HELD_AS, held_as);\n", "    copy(buffer + BUFFER_HEADER, source, length);\n"
LOOK_FIRST = """        Word rights, latest = carry_out_latest(region);
        Word permission = authority(region, process, instance, &rights);
"""
LOOK_LAST = """        Word rights, permission = authority(region, process, instance, &rights);
        Word latest = carry_out_latest(region);
"""
TO_WRITER = "            swap(writer, held_as, (latest & SEQUENCE_MASK) | (instead_of & BUFFER_MASK));\n"
TO_REGISTER = "            swap(holder, instead_of, latest);\n"
EFFECT = "swap(region + LATEST, latest, next_sequence(latest) | (held_as & BUFFER_MASK))"
BY_FORCE = "(poke(region + LATEST, next_sequence(latest) | (held_as & BUFFER_MASK)), true)"

# fmt: off
MUTANTS: dict[str, tuple[str | int, *tuple[str, ...]]] = {
    "writes by force": ("write, takeover", EFFECT, BY_FORCE),
    "writes with a right that it had": ("write, takeover", *within("write_one", LOOK_FIRST, LOOK_LAST)),
    "swaps with a right that it had": ("swap, takeover", *within("swap_one", LOOK_FIRST, LOOK_LAST)),
    "carries nothing out": ("write, takeover", "if (load(holder) != latest)", "if (false)"),
    "carries out what may be over": ("writes, two changes", "if (load(region + LATEST) == latest)", "if (true)"),
    "gives to the register first": ("write, write", TO_WRITER + TO_REGISTER, TO_REGISTER + TO_WRITER),
    "gives to the register by force": (1153, "swap(holder, instead_of,", "poke(holder,"),
    "gives to the writer by force": ("read, two writes", "swap(writer, held_as,", "poke(writer,"),
    "gives nothing to the writer": ("write, takeover", TO_WRITER, ""),
    "fills what it has just written": ("write, takeover",
        "    carry_out_latest(region); /* the latest write may be this process's own */\n", ""),
    "has no sequence": ("writes, two changes", "(latest & SEQUENCE_MASK) + SEQUENCE_ONE", "(latest & SEQUENCE_MASK)"),
    "changes another permission than it saw": ("reset, takeover", "if (load(holder) != seen)", "if (false)"),
    "says that it changed": ("write, takeover", "outcome = OVERTAKEN", "outcome = DONE"),
    "refuses by an old permission": ("writes, two changes", *within("write_one", FORCE, "true")),
    "refuses a swap by an old permission": ("swaps, two changes", f"if ({FORCE}{REFUSE}", f"if (true{REFUSE}"),
    "reads by an old permission": (528, *within("read_one", f" && {FORCE}", "")),
    "compares by an old permission": ("swap, takeover and write", f"else if ({FORCE})", "else"),
    "copies an old permission": (14474, *within("read_permission_first", f"!{FORCE}", "false")),
    "reads without a second look": ("read, two writes", "if (peek(buffer + HELD_AS) != held_as)", "if (false)"),
    "reads without a look at the register": ("read, two writes", "if (load(holder) != held)", "if (false)"),
    "says too late that it fills a buffer": ("read, two writes", SAYS, "", FILLS, FILLS + SAYS),
    "takes any permission for its own": ("reset, takeover", "peek(buffer + WRITTEN_IN) == ~instance", "true"),
    "takes any value for its instance's": (32, "if (written_in != ~instance)", "if (written_in == 0)"),
    "ignores the crash": ("crash, takeover", "load(region + peek(region + CRASH_WORD)) < instance", "true"),
    "lets anybody write": ("write, takeover", "if ((rights & WRITE) == 0)", "if (false)"),
    "lets anybody read": ("reset, takeover", "if ((rights & READ) != 0)", "if (true)"),
    "swaps without right": ("swap, takeover", "if (rights != READ_WRITE)", "if (rights == 0)"),
    "swaps without comparing": ("write, swap", "equal = old_length == expected_length &&", "equal = true ||"),
    "compares only once": ("write, swap", "if (held != compared)", "if (compared == -1)"),
}
# fmt: on
"""Mistakes: what catches each (a duel, or random schedules from that seed on); then text of the kernels, and what it
is replaced by, in turn."""


def mutated(old_and_new: Sequence[str]) -> str:
    source = SOURCE
    for old, new in zip(old_and_new[::2], old_and_new[1::2], strict=True):
        assert old in source, f"there is no {old!r} any more to make a mistake in"
        source = source.replace(old, new)
    return source


@pytest.mark.sampled
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name: str) -> None:
    by, *old_and_new = MUTANTS[name]
    source = mutated(old_and_new)
    failures = duel(by, source) if isinstance(by, str) else caught(source, range(by, by + 10_000))
    assert next(failures, None) is not None


TELLING = [name for name in DUELS if schedules.times > 1 or any(by == name for by, *_ in MUTANTS.values())]
"""CI tries those duels that show a mistake, `make soak` all."""


@pytest.mark.slow
@pytest.mark.parametrize("name", TELLING)
def test_two_switches_between_two_parties(name: str) -> None:
    assert next(duel(name), None) is None
