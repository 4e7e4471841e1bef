"""Runs the hosts of a scenario on threads of this process, with real links and shared memory, but without Ray."""

import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

from rayrdma.actors.host.process_group import ProcessGroup
from rayrdma.actors.memory_layout import MemoryLayout
from rayrdma.actors.observing import NOT_TRACED, RoundRecord, observe
from rayrdma.actors.reports import Progress
from rayrdma.actors.wiring import Wiring
from rayrdma.laboratory.checks.registry import check
from rayrdma.transports.shm import Arena


@contextmanager
def hosts_of(scenario, *groups, tcp=False):
    """Yield a connected host for each group of process ids."""
    with tempfile.TemporaryDirectory(prefix="rr-", dir="/tmp") as folder, ExitStack() as stack:
        wiring = replace(Wiring.of(scenario, folder), tcp=tcp)
        arena = Arena.create(f"{folder}/memories", MemoryLayout(wiring.scenario).segments(range(scenario.memories)), 1)
        hosts = [stack.enter_context(closing(ProcessGroup(wiring, ids, "127.0.0.1"))) for ids in groups]
        for host in hosts:
            host.connections.add_arena([*host.connections.users], arena)
            host.connect_peers([each.as_peer() for each in hosts], {})
        with ThreadPoolExecutor(len(hosts)) as threads:
            list(threads.map(ProcessGroup.await_peers, hosts))
        for host in hosts:
            host.beat()
        yield hosts


def await_finish(host, instance):
    """Wait until a host's processes have finished or returned."""
    host.await_progress(instance, Progress())


def run_round(hosts, timeout=30):
    """Run the first round, and return the report of each process that has not crashed."""
    with ThreadPoolExecutor(len(hosts)) as threads:
        rounds = [threads.submit(host.run_round, 1, timeout, time.perf_counter_ns()) for host in hosts]
        for host in hosts:
            await_finish(host, 1)
        for host in hosts:
            host.end_round(1)
    return {report.process: report for each in rounds for report in each.result().processes if not report.stopped}


def observed(scenario, *groups, timeout=30):
    """Run a round until every host leaves it by itself, and return its observation, which has passed the checks."""
    with hosts_of(scenario, *groups) as hosts, ThreadPoolExecutor(len(hosts)) as threads:
        for host in hosts:
            host.prepare_round(1)
        began = time.perf_counter_ns()
        reports = [*threads.map(lambda host: host.run_round(1, timeout, began), hosts)]
        record = RoundRecord(
            [each for report in reports for each in report.processes],
            effects=[host.traced().effects for host in hosts if scenario.trace],
            why_no_trace="" if scenario.trace else NOT_TRACED,
            samples=[report.samples for report in reports],
            notes=[note for report in reports for note in report.notes],
            has_run_its_duration=any(report.has_run_its_duration for report in reports),
        )
    observation = observe(scenario, record)
    assert check(observation) == []
    return observation


def decisions(scenario, *groups, tcp=False):
    """Return what each process decides in the first round."""
    with hosts_of(scenario, *groups, tcp=tcp) as hosts:
        return {process: report.value for process, report in run_round(hosts).items() if report.decided}
