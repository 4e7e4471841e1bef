"""The rules X1 to X5 of the live engine, on hosts that are threads."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from rayrdma import (
    ACK,
    After,
    Behaviour,
    Byzantine,
    Crash,
    EnvironmentProblem,
    Experiment,
    Partition,
    Pause,
    Permission,
    Protocol,
    ProtocolError,
    Record,
    Region,
    Restart,
    everyone,
)
from rayrdma.actors.host import backlog, channel, hosted_process, router
from rayrdma.actors.host.channel import Bundle, Parcel
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.model.regions import ENCODE
from rayrdma.protocols.dissemination import Decision as Word
from rayrdma.transports import links
from tests.actors.hosts import await_finish, decisions, hosts_of, run_round
from tests.laboratory.simulator.test_first_step import wake_a_child_after_a_restart
from tests.leftovers import wait_for
from tests.protocols.graphs.runs import ring

HALVES = [0, 1], [2, 3]


def scenario_of(code, n=4, faults=(), memories=0, graph=None, **attributes):
    """Return a scenario in which each process decides what ``code(process)`` returns."""

    async def propose(self, value):
        self.process.decide(await code(self.process))

    defaults = {"name": "test", "messages": (Word,), "needs_memories": False, "elects": False, "propose": propose}
    defaults["regions"] = classmethod(lambda cls, n: [Region("door", 1, everyone(n))])
    protocol = type("Tested", (Protocol,), {"__module__": __name__} | defaults | attributes)
    return Scenario(protocol, (0,) * n, memories, tuple(faults), graph=graph)


async def first_word(process):
    if process.id == 0:
        process.broadcast(Word("hello"))
    sender, word = await process.receive(Word)
    return f"p{sender}: {word.value}"


def test_a_broadcast_crosses_a_link_once_and_each_host_decodes_it_once(monkeypatch):
    monkeypatch.setattr(router, "read_message", decode := Mock(wraps=router.read_message))
    with hosts_of(scenario_of(first_word, 40), range(20), range(20, 40)) as hosts:
        outbox = hosts[0]._outboxes["messages"]
        outbox.offer = Mock(wraps=outbox.offer)
        assert [report.value for report in run_round(hosts).values()] == ["p0: hello"] * 40
    outbox.offer.assert_called_once_with(20, Bundle(1, 0, [Parcel(0, [*range(20, 40)], 1, ENCODE(Word("hello")))]))
    assert decode.call_count == 2


@pytest.mark.parametrize("tcp", [False, True], ids=["one node", "several nodes"])
def test_a_message_of_16_mib_arrives_whole_and_in_order(tcp):
    texts = ["short", "0123456" * ((16 << 20) // 7 - 10), "y" * channel.BUNDLE_BYTES, "last"]

    async def compare(process):
        for text in texts if process.id == 0 else ():
            process.broadcast(Word(text))
        return [(await process.receive(Word))[1].value for _ in texts] == texts

    assert decisions(scenario_of(compare), *HALVES, tcp=tcp) == dict.fromkeys(range(4), True)


def test_a_host_speaks_only_for_its_own_processes():
    with hosts_of(scenario_of(first_word), *HALVES) as (first, second):
        parcels = [Parcel(sender, [2, 3], 1, ENCODE(Word("it is me"))) for sender in (3, 9, 1)]
        first._outboxes["messages"].offer(2, Bundle(1, 0, parcels))
        assert run_round([second])[2].value == "p1: it is me"


def test_a_lone_process_takes_a_backlog_in_batches():
    async def count(process):
        for _ in range(200):
            await process.receive(Word)

    with hosts_of(scenario_of(count, 2), [0], [1]) as (_, second):
        parcel = Parcel(0, [1], 1, ENCODE(Word("again")))
        second._channel._arrived[1].extend((0, Bundle(1, number, [parcel])) for number in range(200))
        assert run_round([second])[1].decided
        assert second._scheduler.turns < 10


def test_a_lost_frame_is_no_verdict():
    with hosts_of(scenario_of(first_word), *HALVES) as (first, second):
        first._outboxes["messages"].offer(2, Bundle(1, 1, []))
        with pytest.raises(EnvironmentProblem, match="has lost messages"):
            run_round([second])


def test_messages_of_a_later_round_wait_for_it_and_those_of_an_earlier_one_are_dropped():
    with hosts_of(scenario_of(first_word), *HALVES) as (first, second):
        for instance in 1, 3, 2:
            parcel = Parcel(0, [2, 3], 1, ENCODE(Word(instance)))
            first._outboxes["messages"].offer(2, Bundle(instance, 0, [parcel]))
        assert [second.run_round(instance, 30, 0).processes[0].value for instance in (2, 3)] == ["p0: 2", "p0: 3"]


@pytest.mark.parametrize("is_lost", [False, True], ids=["late", "lost"])
def test_a_full_link_slows_only_its_sender_and_drops_nothing(monkeypatch, is_lost):
    async def stream(process):
        for number in range(400):
            if process.id == 0:
                process.send(2, Word(f"{number:60000}"))
            if process.id == 2:
                assert int((await process.receive(Word))[1].value) == number
            await process.sleep(0)

    monkeypatch.setattr(links, "HIGH_WATER_MARK", 2)
    monkeypatch.setattr(channel, "STALL_TIMEOUT_S", 1000)
    with hosts_of(scenario_of(stream), *HALVES) as (first, second), ThreadPoolExecutor() as threads:
        sending = threads.submit(first.run_round, 1, 30, 0)
        wait_for(
            lambda: (status := first.status(1, (), 4)) and status.new_finishes == [(1, True)], "the sender's neighbour"
        )
        assert first._channel.unsent_bytes[0, 2] <= channel.MAX_UNSENT_BYTES + 61_000
        if is_lost:
            first.status(1, [2], 2)
        else:
            assert run_round([second])[2].decided
        assert sending.result().processes[0].decided


@pytest.mark.parametrize("elects", [False, True])
def test_files_and_threads_do_not_grow_with_the_processes(elects):
    counts = []
    for n in 10, 100:
        earlier = {*threading.enumerate()}
        with hosts_of(scenario_of(first_word, n, elects=elects), range(n // 2), range(n // 2, n)):
            counts.append(len(os.listdir("/proc/self/fd")))
            assert len({*threading.enumerate()} - earlier) == 2 * elects
    assert counts[1] < counts[0] + 30  # ZeroMQ closes the sockets of the first run in the background


def test_only_a_process_with_an_event_takes_a_step():
    async def count_steps(process):
        for _ in range(20 if process.id == 0 else 0):
            await process.sleep(1)
        await first_word(process)
        return process.steps

    assert decisions(scenario_of(count_steps), *HALVES) == {0: 21, 1: 1, 2: 1, 3: 1}


async def poll_the_door(process):
    if process.id == 3:
        await process.write(0, "door", 0, "open")
    for _ in range(5000):
        if state := await process.read(0, "door", 0):
            return state
    return "starved"


@pytest.mark.parametrize(("limit", "expected"), [(None, "open"), (10**9, "starved")], ids=["real", "mutant"])
def test_a_process_that_polls_shared_memory_starves_no_other(monkeypatch, limit, expected):
    if limit:
        monkeypatch.setattr(hosted_process, "MAX_OPERATIONS_PER_TURN", limit)
    assert decisions(scenario_of(poll_the_door, memories=1), range(4))[0] == expected


class Flooding(Behaviour):
    name = "flooding"

    async def run(self, value):
        while True:
            for number in range(500):
                self.process.broadcast(Word(number))
            await self.process.receive(Word)


@pytest.fixture
def small_queue(monkeypatch):
    monkeypatch.setattr(backlog, "MAX_QUEUED_BYTES", 1 << 20)
    monkeypatch.setattr(router, "CHECK_INTERVAL_BYTES", 1 << 18)


def test_messages_that_were_received_do_not_fill_the_queue(small_queue):
    async def talk(process):
        if process.id == 2:
            for number in range(1000):
                process.send(3, Word(number))
        if process.id < 2:
            for _ in range(50):
                process.send(1 - process.id, Word("x" * 60_000))
                await process.receive(Word)
            process.send(3, Word("done"))
        if process.id == 3:
            await process.receive(Word, sender=0)

    assert len(decisions(scenario_of(talk), range(4))) == 4


def test_a_stalled_host_blocks_no_other_and_gets_its_messages_later(monkeypatch):
    async def stream(process):
        for number in range(200):
            if process.id == 0:
                process.broadcast(Word(f"{number:60000}"))
            assert int((await process.receive(Word))[1].value) == number

    monkeypatch.setattr(links, "HIGH_WATER_MARK", 2)
    monkeypatch.setattr(channel, "STALL_TIMEOUT_S", 0.05)
    with hosts_of(scenario_of(stream), *HALVES) as (first, second), ThreadPoolExecutor() as threads:
        threads.submit(first.run_round, 1, 30, 0)
        await_finish(first, 1)
        assert sorted(first.status(1, (), 4).new_finishes) == [(0, True), (1, True)]
        assert run_round([second])[3].decided


class Pile(Record, frozen=True):
    cards: list[str]


def test_a_receiver_cannot_change_what_the_others_receive():
    async def draw(process):
        if process.id == 0:
            process.broadcast(Pile(["ace"]))
        return (await process.receive(Pile))[1].cards.pop()

    assert decisions(scenario_of(draw, messages=(Pile,)), range(4)) == dict.fromkeys(range(4), "ace")


def test_operations_that_a_process_has_not_awaited_outlive_its_return():
    async def write_and_leave(process):
        if process.id == 0:
            return len([process.write(0, "door", 0, number + 1) for number in range(3000)])
        while await process.read(0, "door", 0) != 3000:
            await process.sleep(1)
        return 3000

    assert decisions(scenario_of(write_and_leave, 2, memories=1), [0], [1]) == {0: 3000, 1: 3000}


def test_a_flood_starves_nobody():
    async def pass_on(process):
        while process.id > 1 and (await process.receive(Word))[0] == 0:
            pass
        process.send((process.id + 1) % 4, Word("token"))
        return "done"

    scenario = scenario_of(pass_on, faults=[Byzantine(0, Flooding)])
    assert decisions(scenario, *HALVES) == dict.fromkeys((1, 2, 3), "done")


@pytest.mark.parametrize(
    ("to", "size", "error", "text"),
    [
        (1, 60_000, EnvironmentProblem, "queue is full .* p0 has sent 100%"),
        (1, 20 << 20, ProtocolError, "the limit is 16 MiB"),
        (4, 1, ProtocolError, "the run has p0 to p3"),
        (-1, 1, ProtocolError, "the run has p0 to p3"),
    ],
)
def test_a_sender_is_named_for_what_cannot_be_delivered(small_queue, to, size, error, text):
    async def send_forever(process):
        for number in range(10**9):
            process.send(to, Word(f"{number:{size}}"))

    with pytest.raises(error, match=text):
        decisions(scenario_of(send_forever), range(4))


def test_permissions_on_a_graph_name_processes_as_in_the_simulator():
    def only_for_oneself(process, region, old, new):
        return new.writers == {process}

    async def take_over(process):
        if process.id != 4:
            return ""
        outcomes = ""
        for memory in 3, 5, 1:
            for permission in Permission(write=[3]), Permission(read=[1], write=[4]), Permission(write=[4]):
                await process.change_permission(memory, "door", permission)
                outcomes += "+" if await process.write(memory, "door", 0, 1) is ACK else "-"
        return outcomes

    regions = classmethod(lambda cls, n: [Region("door", 1, Permission(), legal_change=only_for_oneself)])
    scenario = scenario_of(take_over, 6, memories=6, graph=ring(6), regions=regions)
    simulated = {each.process: each.value for each in next(simulate(scenario)).observation.decisions}
    with hosts_of(scenario, range(3), range(3, 6)) as hosts:
        assert sorted(hosts[1].connections.of[4].keys()) == [3, 4, 5]
        assert run_round(hosts)[4].value == simulated[4] == "--+--+---"


@pytest.mark.parametrize(
    ("faults", "leaders"),
    [
        ([Crash(process=0, at=0.02)], {1: 1, 2: 1, 3: 1}),
        ([Crash(process=0), Crash(process=1)], {2: 2, 3: 2}),
        ([Pause(0, 0, 1000)], {1: 1, 2: 1, 3: 1}),
        ([Partition((("p0", "p2"), ("p1", "p3")), 0, 1000)], {0: 0, 1: 1, 2: 0, 3: 1}),
        ([Partition((("p0",), ("p3",)), 0, 1000, one_way=True)], {0: 0, 1: 0, 2: 0, 3: 1}),
    ],
    ids=["crash", "whole host", "pause", "partition", "one way"],
)
def test_omega_follows_the_faults_of_single_processes(faults, leaders):
    with hosts_of(scenario_of(first_word, faults=faults, elects=True), *HALVES) as hosts:
        run_round(hosts, timeout=0.001)
        views = hosts[0]._views | hosts[1]._views
        wait_for(lambda: {process: views[process].leader for process in leaders} == leaders, "these leaders")


@pytest.mark.parametrize(
    "fault", [Pause(0, 0, 0.1), Partition((("p0",), ("p1", "p3")), 0, 0.1), Partition((("p0",), ("m0",)), 0, 0.1)]
)
def test_the_end_of_a_pause_or_a_partition_wakes_those_who_wait(fault):
    async def read_and_listen(process):
        await process.read(0, "door", 0)
        await first_word(process)
        return time.monotonic()

    began = time.monotonic()
    times = decisions(scenario_of(read_and_listen, faults=[fault], memories=1), *HALVES)
    assert min(times[1], times[3]) >= began + 0.1


def test_a_restart_hits_one_process_of_a_host():
    async def count_lives(process):
        if process.id == 0 and not process.restarts:
            await process.event()
        await first_word(process)
        return process.restarts

    assert decisions(scenario_of(count_lives, faults=[Restart(0, 0.01)]), *HALVES) == {0: 1, 1: 0, 2: 0, 3: 0}


def test_a_task_that_the_first_step_makes_ready_needs_no_event():
    scenario = scenario_of(wake_a_child_after_a_restart, faults=[Restart(0, 0.01)])
    assert decisions(scenario, *HALVES) == dict.fromkeys(range(4), "v0")


def test_a_crash_cuts_a_broadcast_short():
    with hosts_of(scenario_of(first_word, faults=[Crash(process=0, at=After("send", 3))]), range(4)) as hosts:
        assert {id: each.decided for id, each in run_round(hosts, 0.3).items()} == {1: True, 2: True, 3: False}


def test_the_next_leader_takes_over_from_one_in_another_host():
    scenario = Experiment("paxos", [*"abcde"], faults=[Crash(process=0, at=After("send", 1))]).scenario()
    decided = decisions(scenario, [0, 4], [1, 2, 3], tcp=True)
    assert (sorted(decided), len({*decided.values()})) == ([1, 2, 3, 4], 1)
