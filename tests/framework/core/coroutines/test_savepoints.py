"""A savepoint beside a suspended call takes no digest, and yet its rollback and its trial check the replayed tail."""

import asyncio
from itertools import count

import pytest

from rayrdma.framework.core.consensus.entries import MemorySet
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.executor.commands import Replaced
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS
from rayrdma.framework.core.state_machine import actor_machine

OUTSIDE = count(1)


class Waiting:
    def __init__(self):
        self.total, self.opened, self.words = 0, asyncio.Event(), ["word"]

    async def wait(self):
        self.task = asyncio.create_task(self.opened.wait())
        await self.task

    def add(self):
        self.words.append("word")  # a copy does not share this string, so it has another pickle

    def draw(self):
        self.total += next(OUTSIDE)

    async def wait_by_chance(self):
        if next(OUTSIDE) % 2:
            await asyncio.Event().wait()

    def spoil(self):
        self.generator = (word for word in self.words)


def executed(earlier, method):
    """Execute a method after a tail with an earlier one. Return the sessions, the savepoint and the result."""
    sessions = create_sessions(CoroutineMachine(Waiting()), 9, MemorySet(0, (0,)), 1 << 20, 1 << 20)
    for slot, each in enumerate(["wait", earlier], 1):
        sessions.run((each, NO_ARGUMENTS, Moment(slot, slot, key=b"key")))
    command = method, NO_ARGUMENTS, Moment(3, 3, key=b"key")
    savepoint = sessions.savepoint(*sessions.describe(method, NO_ARGUMENTS), command, False, True)
    return sessions, savepoint, sessions.run(command)


def test_a_savepoint_that_is_not_loaded_takes_no_digest(monkeypatch):
    digests = []
    monkeypatch.setattr(actor_machine, "digest", lambda value: digests.append(value) or 1)
    _, savepoint, result = executed("add", "add")
    savepoint.check(result)
    assert digests == []


@pytest.mark.parametrize("earlier", ["add", "draw", "wait_by_chance"])
def test_a_rollback_reports_a_tail_that_it_has_not_reproduced(earlier):
    sessions, savepoint, result = executed(earlier, "spoil")
    with pytest.raises(Replaced):
        savepoint.check(result)
    assert not hasattr(sessions.machine.value, "generator")
    assert sessions.has_diverged == (earlier != "add")


@pytest.mark.parametrize(("earlier", "method"), [("add", "add"), ("add", "draw"), ("draw", "add")])
def test_a_trial_blames_a_method_only_for_its_own_difference(earlier, method):
    sessions, savepoint, _ = executed(earlier, method)
    assert savepoint.reproduces(sessions.machine.digest) == (method == "add")
