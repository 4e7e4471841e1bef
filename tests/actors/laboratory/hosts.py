"""Runs the hosts of a scenario on threads of this process, with real links and shared memory, but without Ray."""

import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

from rayrdma.actors.laboratory.host.process_group import ProcessGroup
from rayrdma.actors.laboratory.memory_layout import MemoryLayout
from rayrdma.actors.laboratory.reports import Progress
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.transports.shm import Segment


@contextmanager
def hosts_of(scenario, *groups, tcp=False):
    """Yield a connected host for each group of process ids."""
    with tempfile.TemporaryDirectory(prefix="rr-", dir="/tmp") as folder, ExitStack() as stack:
        wiring = replace(Wiring.of(scenario, folder), tcp=tcp)
        layout = MemoryLayout(wiring.scenario)
        for memory in range(scenario.memories):
            Segment.create(wiring.segment_path(memory), len(layout.users(memory)), layout.regions(memory), 1)
        hosts = [stack.enter_context(closing(ProcessGroup(wiring, ids, "127.0.0.1"))) for ids in groups]
        for host in hosts:
            for memory in host.connections.users:
                host.connections.add_segment(memory, wiring.segment_path(memory))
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


def decisions(scenario, *groups, tcp=False):
    """Return what each process decides in the first round."""
    with hosts_of(scenario, *groups, tcp=tcp) as hosts:
        return {process: report.value for process, report in run_round(hosts).items() if report.decided}
