"""The costs of a host follow its events, and not its processes, memories or abandoned timers."""

import os
import resource
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rayrdma import Crash, Partition, make_topology
from rayrdma.actors.host import connections
from rayrdma.actors.host.agenda import Agenda
from rayrdma.actors.host.channel import HostChannel, Parcel
from rayrdma.actors.host.hosted_process import HostedProcess
from rayrdma.actors.open_files import reserve_files
from rayrdma.actors.reports import Known
from rayrdma.laboratory.faults.network import Network
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.outcomes import NAK
from rayrdma.system.process.live_process import MAX_POLL_INTERVAL_S
from rayrdma.transports.links import HIGH_WATER_MARK, Outbox
from rayrdma.transports.tcp import TCP
from tests.actors.hosts import decisions, hosts_of, run_round
from tests.actors.test_host import Word, scenario_of
from tests.leftovers import wait_for


def on_ring(code, n, **options):
    return scenario_of(code, n, memories=n, graph=make_topology("ring", processes=n).graph(), **options)


def test_a_large_host_connects_a_process_only_to_the_memories_that_it_uses():
    async def write_own(process):
        await process.write(process.id, "door", 0, process.id)
        return f"{await process.read(process.id, 'door', 0)} {await process.read((process.id + 2) % n, 'door', 0)}"

    n = connections.MAX_EARLY_CONNECTIONS // 2
    files = len(os.listdir("/proc/self/fd"))
    with hosts_of(on_ring(write_own, n), range(n)) as (host,):
        assert len(os.listdir("/proc/self/fd")) < files + 30
        assert host.connections.count()[0] == {"shm": 3 * n}
        assert [report.value for report in run_round([host]).values()] == [f"{id} {NAK}" for id in range(n)]
        assert all(reach.keys() == {id} for id, reach in host.connections.of.items())


def test_too_few_files_are_no_fault_of_the_protocol(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (1024, 1024))
    monkeypatch.setattr(resource, "setrlimit", Mock())
    with pytest.raises(EnvironmentProblem, match="is 1,024; start Ray after `ulimit -n "):
        reserve_files(1024)


def test_a_status_names_only_what_has_changed_and_visits_no_process(monkeypatch):
    async def all_but_one(process):
        return await process.receive(Word) if process.id == 0 else 0

    scenario = scenario_of(all_but_one, 50, faults=[Crash(process=7)], elects=True)
    with hosts_of(scenario, range(50)) as (host,), ThreadPoolExecutor() as threads:
        threads.submit(host.run_round, 1, 30, 0)
        try:
            wait_for(lambda: (status := host.status(1, (), 50)) and status.unfinished == 1, "the others to finish")
            first = host.status(1, (), 50)
            monkeypatch.setattr(HostedProcess, "is_expecting", property(Mock(side_effect=AssertionError)))
            second = host.status(1, (), 50, known=Known(1, 48))
        finally:
            host.end_round(1)
    assert (first.new_crashes, len(first.new_finishes)) == ([7], 48)
    assert (second.new_crashes, second.new_finishes, second.crashed, second.unfinished) == ([], [], 1, 1)


def test_omega_and_the_coordinator_ask_about_a_partitions_sides_and_not_its_processes(monkeypatch):
    async def idle(process):
        return 0

    cut = Partition(tuple(tuple(f"p{id}" for id in side) for side in (range(25), range(25, 50))), 0, 99)
    with hosts_of(scenario_of(idle, 50, faults=[cut], elects=True), range(50)) as (host,):
        host._detector.stop()
        host._detector.thread.join()
        network = host._detector._network = Mock(wraps=host._network)
        host._detector._update_views(1.0, has_resumed=True)
        host._detector._apply_changes()
        assert [view.leader for view in host._views.values()] == [0] * 25 + [25] * 25
        assert [call.args[1] for call in network.leader.call_args_list] == [[0, 25]] * 2
    network = Network([cut])
    assert network.separates(range(25), range(25, 50), 1)
    monkeypatch.setattr(network, "sides_of", Mock(side_effect=AssertionError))
    assert not network.separates(range(25), range(25, 51), 1)  # p50 is on no side


def test_a_full_link_is_offered_nothing_until_it_has_space(tmp_path):
    with closing(Outbox(0, {1: f"ipc://{tmp_path}/nobody"})) as outbox:
        channel = HostChannel(Mock(), outbox)
        outbox.offer = Mock(wraps=outbox.offer)
        for _ in range(2 * HIGH_WATER_MARK):
            channel.post(1, Parcel(0, [1], 1, b"hello"))
            channel.flush()
    assert outbox.offer.call_count == HIGH_WATER_MARK + 1


def test_simultaneous_faults_signal_the_scheduler_once():
    with closing(Agenda()) as agenda:
        for process in range(100):
            agenda.notify([process])
        assert os.eventfd_read(agenda.descriptor) == 1
        assert [*agenda.take(0.0)] == [*range(100)]


def test_abandoned_timers_do_not_slow_a_process_down():
    async def abandon(process):
        async def nap(duration):
            await process.sleep(duration)

        async def fastest_race():
            times = []
            for _ in range(100):
                began = time.perf_counter()
                await process.race(nap(60_000), nap(0))
                times.append(time.perf_counter() - began)
            return min(times)

        before = await fastest_race()
        for _ in range(20_000):
            process.sleep(60_000)
        return await fastest_race() / before

    assert decisions(scenario_of(abandon, 1), [0])[0] < 5


def test_a_timer_fires_although_nobody_awaits_it_yet():
    async def await_later(process):
        timer = process.sleep(1)
        await process.sleep(2)
        return timer.done

    assert decisions(scenario_of(await_later, 1), [0])[0]


def test_a_remote_memory_is_watched_as_closely_as_a_local_one():
    async def next_poll(process):
        process.watch(0).changed()
        return process.next_timer - time.monotonic()

    with hosts_of(scenario_of(next_poll, 1, memories=1), [0]) as (host,):
        host.connections.of[0][0] = SimpleNamespace(transport=TCP, refused=0, start=Mock(), close=Mock())
        assert run_round([host])[0].value <= MAX_POLL_INTERVAL_S
