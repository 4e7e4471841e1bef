"""A message does its direct I/O once, even if its command is refused, or delivers other messages too."""

import asyncio
import hashlib
import os
import tempfile
from contextlib import contextmanager
from unittest.mock import patch

import pytest

import rayrdma
from rayrdma.testing import SimulatedCluster

pytestmark = [pytest.mark.world, pytest.mark.versions]
seen = []
COUNT, GUILTY = 24, 12


class Mailer:
    def __init__(self):
        self.done, self.failed, self.data = [], [], b""

    def send_all(self, receiver, file, plans):
        for index, plan in enumerate(plans):
            rayrdma.send((receiver or self).mail, file, index, plan)

    def mail(self, file, index, plan):
        if "write" in plan:
            os.write(file, bytes([index]))
        if "change" in plan:
            seen.append(index)
        if "grow" in plan:
            self.data = bytes(1_000_000)
        self.done.append(index)

    def get_done(self):
        return self.done


class BlockedMailer(Mailer):
    async def block(self):
        checksum = hashlib.sha256()
        await asyncio.sleep(0.01)
        self.failed.append(0)
        await asyncio.sleep(10)
        return checksum.name


@contextmanager
def mailers(kind, cls=Mailer):
    """Yield the receiver, and a function that sends it messages and returns what they have written."""
    with patch.dict(globals(), seen=[]), tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        options = {"pool": "mailers"} if kind == "pooled" else {}
        receiver = rayrdma.replicated(state_bytes=100_000, **options)(cls).remote()
        sender = receiver if kind == "itself" else rayrdma.replicated(Mailer).remote()

        def send(plans):
            sender.send_all(None if kind == "itself" else receiver, file.fileno(), plans)
            cluster.advance(30)
            cluster.kill_leader(receiver)
            return [*os.pread(file.fileno(), 1000, 0)]

        yield receiver, send


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["another", "itself", "pooled"])
@pytest.mark.parametrize(
    ("others", "guilty"), [("write", "write change"), ("", "write change"), ("write", "change"), ("", "write grow")]
)
def test_only_the_message_at_fault_fails_and_none_repeats_its_io(others, guilty, kind):
    plans = [guilty if index == GUILTY else others for index in range(COUNT)]
    with mailers(kind) as (receiver, send):
        assert send(plans) == [index for index, plan in enumerate(plans) if "write" in plan]
        assert receiver.get_done() == [index for index in range(COUNT) if index != GUILTY]


def test_a_message_is_not_blamed_for_the_change_of_an_earlier_one():
    plans = [*[""] * GUILTY, "change", "write", ""]
    with mailers("another") as (receiver, send):
        assert send(plans) == [GUILTY + 1]
        assert receiver.get_done() == [*range(GUILTY), GUILTY + 1, GUILTY + 2]


def test_the_first_effect_of_a_message_beside_a_blocker_happens_once():
    with mailers("another", BlockedMailer) as (receiver, send):
        _blocker = receiver.block.remote()
        receiver.get_done()
        assert (send(["write"]), receiver.get_done()) == ([0], [0])


class Ledger:
    def __init__(self):
        self.entries, self.data = [], b""

    def send_all(self, receiver, sizes):
        for index, size in enumerate(sizes):
            rayrdma.send(receiver.enter, index, size)

    @rayrdma.by_state
    def enter(self, index, size):
        self.entries.append((index, repr(marker := Mailer()), marker))
        self.data += bytes(size)  # a negative size raises

    def clear(self):
        self.data = b""

    def get_entries(self):
        return [index for index, *_ in self.entries]


@pytest.mark.parametrize("options", [{}, {"pool": "ledgers"}])
def test_the_rollback_of_a_message_replays_no_earlier_one_that_is_replicated_by_state(options):
    sizes = [0, 0, 0, -1] * 6
    with SimulatedCluster() as cluster:
        receiver = rayrdma.replicated(atomic=True, **options)(Ledger).remote()
        rayrdma.replicated(Ledger).remote().send_all(receiver, sizes)
        cluster.advance(10)
        assert receiver.get_entries() == [index for index, size in enumerate(sizes) if size == 0]


def test_a_message_without_io_waits_for_room_even_if_it_is_replicated_by_state():
    with SimulatedCluster() as cluster:
        receiver = rayrdma.replicated(state_bytes=100_000)(Ledger).remote()
        rayrdma.replicated(Ledger).remote().send_all(receiver, [60_000] * 2)
        cluster.advance(5)
        receiver.clear()
        cluster.advance(60)
        assert receiver.get_entries() == [0, 1]
