"""Rule W3: a replica that is restored at random points behaves like one that never is."""

import asyncio
import random
import sys

import pytest

from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.coroutines import comparison, tail
from rayrdma.framework.core.coroutines.frames import contents, liveness
from rayrdma.framework.core.coroutines.frames.liveness import is_live
from rayrdma.framework.core.coroutines.protocol import CallSuspended
from rayrdma.framework.core.serde.calls import error_class_name, error_in, unpack
from tests.framework.core.coroutines import patterns
from tests.framework.core.coroutines.driver import Driven


def outcome(packed):
    return error_class_name(error_in(packed)) or unpack(packed)


def play(cls, seed, restores):
    """Return all results of a random run, and for each snapshot with coroutines whether it had a tail."""
    rng, actor, results, tails = random.Random(seed), Driven(cls), [], []
    methods = [name for name in dir(cls) if not name.startswith("_")]
    for number in range(40):
        actor.sleep(rng.choice([0.0, 0.25, 1.0]))
        if rng.random() < 0.1 and (tickets := actor.machine.scheduler.awaited_tickets()):
            actor.tick(cancel=[rng.choice(sorted(tickets))])
        else:
            try:
                results.append(actor.call(rng.choice(methods), number))
            except CallSuspended as suspended:
                results.append(f"ticket {suspended.ticket}")
        if rng.random() < 0.3 and restores:
            snapshot, image = actor.machine.snapshot(), actor.machine.image()
            tails += [bool(image.tail)] * bool(image.state)
            actor.restore(snapshot)
            assert not actor.machine.execution.unreproduced
    results.append({ticket: outcome(packed) for ticket, packed in actor.table.results.items()})
    results.append((actor.machine.digest(), actor.table.failures))
    actor.machine.close()
    return results, tails


@pytest.mark.sampled
@pytest.mark.parametrize("cls", patterns.PATTERNS)
def test_a_restored_replica_gives_the_same_results(cls):
    tails = []
    for seed in range(12):
        results, with_tail = play(cls, seed, restores=True)
        assert results == play(cls, seed, restores=False)[0], seed
        assert not results[-1][1]
        tails += with_tail
    assert tails
    assert any(tails) == (cls not in patterns.ALWAYS_VALID)


def without_comparison(monkeypatch):
    monkeypatch.setattr(comparison.Fingerprint, "matches", lambda self, other: True)


def without_variables(monkeypatch):
    monkeypatch.setattr(liveness, "is_read_later", lambda *_: False)


def without_aliases(monkeypatch):
    monkeypatch.setattr(comparison, "_IMMUTABLE_TYPES", (*comparison._IMMUTABLE_TYPES, list))


def without_value_stack(monkeypatch):
    def content(owner):
        return [each for each in contents.frame_content(owner) if "iterator" not in type(each).__name__]

    monkeypatch.setattr(comparison, "frame_content", content)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutate", "cls"),
    [
        (without_comparison, patterns.SlowSection),
        (without_variables, patterns.Versions),
        (without_aliases, patterns.Batches),
        (without_value_stack, patterns.Rounds),
    ],
)
def test_a_weaker_comparison_is_caught(mutate, cls, monkeypatch):
    mutate(monkeypatch)
    assert any(play(cls, seed, restores=True)[0] != play(cls, seed, restores=False)[0] for seed in range(12))


async def keeps_nothing(wait):
    while True:
        found = [wait]
        await found[0]


async def reads_in_a_handler(wait):
    found = 1
    try:
        await wait
    except KeyError:
        return found


async def reads_in_the_next_round(wait, found=1):
    while found:
        await wait


async def reads_through_locals(wait):
    found = 1
    await wait
    return locals()


class Forever:
    def __await__(self):
        yield


@pytest.mark.parametrize("function", [keeps_nothing, reads_in_a_handler, reads_in_the_next_round, reads_through_locals])
def test_only_a_variable_that_is_never_read_again_is_ignored(function):
    (coroutine := function(Forever())).send(None)
    assert is_live(coroutine.cr_code, coroutine.cr_frame.f_lasti, "found", 1) == (function is not keeps_nothing)
    if function is reads_through_locals and sys.version_info < (3, 13):
        with pytest.raises(TypeError, match="cannot be inspected"):
            contents.frame_content(coroutine)
    else:
        assert ("found" in contents.frame_content(coroutine)) == (function is not keeps_nothing)
    coroutine.close()


class Orders:
    """A background loop, and workflows whose progress no restart could reproduce."""

    def __init__(self):
        self.placed = 0
        self.reminders = asyncio.create_task(self._remind())

    async def _remind(self):
        while True:
            await asyncio.sleep(1e6)

    async def place(self):
        self.placed += 1
        await asyncio.sleep(1)
        await asyncio.sleep(1)

    def touch(self, data=b""):
        pass


@pytest.mark.parametrize(("size", "max_commands"), [(0, 40 * tail.CHECK_COST_FACTOR), (5_000, 96)])
def test_the_tail_stays_short_if_only_a_background_loop_runs_between_workflows(monkeypatch, size, max_commands):
    monkeypatch.setattr(tail, "MIN_COMMANDS_PER_BASE", 40)
    actor, longest = Driven(Orders), 0
    actor.call("touch")
    for _ in range(40):
        actor.start("place")
        actor.sleep(1.5)  # from its second sleep on, the workflow blocks a base
        for _ in range(30):
            actor.call("touch", bytes(size))
        actor.sleep(1.5)
        longest = max(longest, len(actor.machine.tail.commands))
    actor.machine.close()
    assert longest <= max_commands


def test_quiet_attempts_that_fail_become_rarer():
    commands, attempts = tail.Tail(roots=1), 0
    for _ in range(32):
        commands.append(("touch", bytes(tail.MIN_QUIET_BYTES), Moment(0, 0)), 0)
        attempts += commands.take_quiet_moment(1)
    assert attempts == 6
