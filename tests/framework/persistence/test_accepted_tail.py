"""An accepted replay stays accepted, even if a snapshot would normally keep the differing call in its tail."""

import asyncio
import os

import pytest

import rayrdma
from rayrdma.framework.persistence.backups import accept_replay
from tests.framework.volatile import LIBRARY
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

pytestmark = pytest.mark.world


class Desk:
    def __init__(self):
        self.tickets = 0
        self.notes = []
        self.opened = asyncio.Event()

    async def start(self):
        self.task = asyncio.create_task(self._wait())

    async def _wait(self):
        self.tickets += 1
        ticket = self.tickets  # the task cannot simply run again, so snapshots get a tail
        await self.opened.wait()
        self.notes.append(ticket)

    def note(self):
        self.notes.append(os.environ[LIBRARY])
        return self.notes

    async def open(self):
        self.opened.set()
        await self.task
        return self.notes


@pytest.mark.slow
def test_the_next_restore_does_not_replay_the_accepted_call(world, monkeypatch):
    monkeypatch.setenv(LIBRARY, "original")
    desk = rayrdma.replicated(Desk).options(name="desk", storage_path=world.disk.path).remote()
    desk.start()
    desk.note()
    world.lose_power()
    monkeypatch.setenv(LIBRARY, "accepted")
    accept_replay(world.disk.path, "desk")
    monkeypatch.setenv(LIBRARY, "later")
    world.start_cluster()
    assert rayrdma.get_actor("desk", storage_path=world.disk.path).open() == ["accepted", 1]


def test_a_snapshot_that_keeps_its_tail_is_caught(world, monkeypatch):
    install(Mutant("tail", "", (("elif replayed.differences():", "elif False:"),)), monkeypatch)
    with pytest.raises(rayrdma.EnvironmentProblem, match="replay"):
        test_the_next_restore_does_not_replay_the_accepted_call(world, monkeypatch)
