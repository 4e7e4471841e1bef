"""Optuna's own storage tests, all of them, on `JournalBackend`: once plainly, and once while leaders are killed."""

import random
import zlib

import pytest
from optuna.storages import JournalStorage
from optuna.testing import pytest_storages

from rayrdma.integrations.optuna import JournalBackend
from tests.schedules import schedules

MAX_KILL_DELAY_S = 0.003
"""About the virtual duration of an append, so that a kill hits any of its stages, or the read that follows."""


class LeaderKiller:
    """Kills the leader during appends 1, 2, 4, 8 and so on, so that short tests get kills and long ones stay cheap."""

    def __init__(self, world, backend, seed):
        self.kernel, self.backend, self.random = world.kernel, backend, random.Random(seed)
        self.batches, self.killed = [], []

    def before_append(self, logs):
        self.batches.append(len(logs))
        if len(self.batches).bit_count() == 1:
            self.kernel.sleep(MAX_KILL_DELAY_S)  # the previous kill has happened
            while not (status := self.backend._actor.status()).whole:
                self.kernel.sleep(0.1)
            leader = self.kernel.processes[status.leader.pid]
            self.killed.append(leader)
            self.kernel.call_later(self.random.uniform(0, MAX_KILL_DELAY_S), lambda: self.kernel.kill(leader))


@pytest.mark.slow
class TestPlain(pytest_storages.StorageTestCase):
    @pytest.fixture
    def storage(self, simulated_cluster):
        return JournalStorage(JournalBackend("journal"))


@pytest.mark.slow
class TestWhileLeadersAreKilled(pytest_storages.StorageTestCase):
    @pytest.fixture
    def storage(self, world, request, monkeypatch):
        backend = JournalBackend("journal", storage_path=world.disk.path)
        killer = LeaderKiller(world, backend, seed=schedules.first + zlib.crc32(request.node.name.encode()))
        append_logs = JournalBackend.append_logs

        def append_under_fire(self, logs):
            killer.before_append(logs)
            append_logs(self, logs)

        monkeypatch.setattr(JournalBackend, "append_logs", append_under_fire)
        yield JournalStorage(backend)
        world.kernel.sleep(MAX_KILL_DELAY_S)
        assert killer.killed
        assert not any(leader.alive for leader in killer.killed)
        # Most of Optuna's records are idempotent, so its own assertions would miss a duplicate.
        assert len(list(backend.read_logs(0))) == sum(killer.batches)
