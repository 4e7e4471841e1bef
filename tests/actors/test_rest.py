"""The proof that a round is at rest, and the search for stalled links, on hosts that are threads."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from rayrdma.actors import stalls
from rayrdma.actors.rest import RestDetector, Wave
from rayrdma.actors.stalls import StallDetector
from rayrdma.protocols.dissemination import Decision as Word
from rayrdma.system.process import live_process
from tests.actors.hosts import hosts_of
from tests.actors.test_host import scenario_of
from tests.leftovers import wait_for


class Round:
    """The coordinator's part, for two hosts with one process each."""

    def __init__(self, hosts):
        self.hosts = hosts
        self.rest = RestDetector()
        self.stalls = StallDetector()

    def take_wave(self):
        statuses = {id: host.status(1, (), 2, self.rest.probe) for id, host in enumerate(self.hosts)}
        wave = Wave(statuses, {}, frozenset())
        self.rest.examine(wave, expects_event=False)
        self.stalls.examine(wave, stalls.STALL_S)
        return self.rest.is_at_rest

    def rests_soon(self):
        for _ in range(30):
            time.sleep(0.005)
            if self.take_wave():
                return True
        return False

    def unfinished(self):
        return {process for process, host in enumerate(self.hosts) if host.status(1, (), 2).unfinished}


@contextmanager
def running(code, prepare=lambda hosts: None):
    with hosts_of(scenario_of(code, 2, memories=1), [0], [1]) as hosts, ThreadPoolExecutor() as threads:
        prepare(hosts)
        rounds = [threads.submit(host.run_round, 1, 60, 0) for host in hosts]
        try:
            wait_for(lambda: all(host.status(1, (), 2) for host in hosts), "the round to begin")
            yield Round(hosts)
        finally:
            for host in hosts:
                host.end_round(1)
        for each in rounds:
            each.result()


async def listen(process):
    await process.receive(Word)


async def watch_the_door(process):
    watch = process.watch()
    while not await process.read(0, "door", 0):
        await watch.changed()


async def sleep_long(process):
    await process.sleep(60_000)


async def read_for_ever(process):
    while True:
        await process.read(0, "door", 0)


async def talk_for_ever(process):
    while True:
        process.send(1 - process.id, Word("again"))
        await process.receive(Word)


@pytest.mark.parametrize("code", [listen, watch_the_door])
def test_processes_that_wait_for_what_nobody_will_do_are_at_rest(code):
    with running(code) as round:
        wait_for(round.take_wave, "the round to come to rest")
        assert (round.unfinished(), round.stalls.losses()) == ({0, 1}, [])


@pytest.mark.parametrize("code", [sleep_long, read_for_ever, talk_for_ever])
def test_processes_with_a_step_ahead_are_not_at_rest(code):
    with running(code) as round:
        assert not round.rests_soon()


def test_a_watcher_that_has_not_seen_the_last_write_is_not_at_rest(monkeypatch):
    async def open_or_watch(process):
        if process.id == 0:
            await listen(process)
            await process.write(0, "door", 0, "open")
        else:
            watch = process.watch()
            process.send(0, Word("I have looked"))
            await watch.changed()
            await listen(process)
        await listen(process)

    # The next poll of the watcher is a minute away.
    monkeypatch.setattr(live_process, "MAX_POLL_INTERVAL_S", 60)
    monkeypatch.setattr("rayrdma.actors.host.process_group.MIN_POLL_INTERVAL_S", 60)
    with running(open_or_watch) as round:
        assert not round.rests_soon()


def test_a_link_that_swallows_a_message_is_a_loss_and_no_rest():
    async def greet(process):
        if process.id == 0:
            process.send(1, Word("hello"))
        await listen(process)

    def swallow(hosts):
        hosts[0]._outboxes["messages"].offer = Mock(return_value=True)

    with running(greet, swallow) as round:
        wait_for(lambda: round.hosts[0].status(1, (), 2).sent == {1: 1}, "the message to leave")
        assert not round.rests_soon()
        wait_for(lambda: not round.take_wave() and round.stalls.losses(), "the stall to be noticed")
        assert round.stalls.losses() == ["the link from the actor of p0 to that of p1 has stalled"]
