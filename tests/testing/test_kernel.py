"""The simulation's scheduler, and the threads and clocks on it."""

import sys
import threading
import time
from contextlib import contextmanager

import pytest

from rayrdma.framework.common import background_failures
from rayrdma.model.errors import UsageError
from rayrdma.testing.world import clock, threads
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker, NotSimulated


@contextmanager
def simulated(seed=0, *modules):
    """Run the framework, this module and `modules` on a kernel with threads and clocks only."""
    kernel = Kernel(seed)
    linker = Linker(kernel)
    threads.install(kernel, linker)
    clock.install(kernel, linker)
    linker.link([sys.modules[__name__], *modules])
    try:
        yield kernel
        assert not kernel.crashes
    finally:
        kernel.close()
        linker.unlink()


def race(seed):
    order = []
    with simulated(seed) as kernel:
        lock = threading.Lock()

        def work(name):
            for _ in range(20):
                with lock:
                    order.append(name)

        workers = [threading.Thread(target=work, args=(name,)) for name in "abc"]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        return "".join(order), kernel.digest


def test_the_seed_alone_decides_the_schedule():
    assert race(1) == race(1)
    assert len({race(seed)[0] for seed in range(10)}) > 5


def test_sleeping_takes_virtual_time_only():
    with simulated():
        started_at = time.monotonic()
        assert not threading.Event().wait(86_400)
        assert time.monotonic() - started_at == pytest.approx(86_400, abs=1e-3)


def test_a_killed_process_runs_no_finally_block_and_a_paused_one_continues():
    events = []

    def work(name):
        try:
            time.sleep(1)
        finally:
            events.append(name)

    with simulated() as kernel:
        killed, paused = (kernel.spawn_process(kernel.nodes[0], name) for name in ("killed", "paused"))
        for process in (killed, paused):
            kernel.spawn(process, lambda name=process.name: work(name), "work")
        time.sleep(0.5)
        kernel.kill(killed)
        kernel.pause(paused)
        time.sleep(5)
        assert events == []
        kernel.resume(paused)
        time.sleep(0.1)
        assert events == ["paused"]


def test_each_process_has_its_own_declared_state():
    with simulated() as kernel:
        other = kernel.spawn_process(kernel.nodes[0], "other")
        seen = []
        background_failures.report("actor", "job", OSError("full"))
        kernel.spawn(other, lambda: seen.append(background_failures.failures("actor")), "look")
        time.sleep(1)
        assert (seen, background_failures.failures("actor")) == ([{}], {"job": "OSError: full"})
    assert background_failures.failures("actor") == {}


def test_each_fiber_has_its_own_thread_locals():
    with simulated():
        local, seen = threading.local(), []
        local.value = 1
        thread = threading.Thread(target=lambda: seen.append(hasattr(local, "value")))
        thread.start()
        thread.join()
        assert (seen, local.value) == ([False], 1)


def test_a_function_without_a_simulated_counterpart_is_refused():
    with simulated(), pytest.raises(NotSimulated, match=r"time\.process_time is not simulated"):
        time.process_time()


def test_waiting_when_nothing_can_run_raises():
    with simulated(), pytest.raises(UsageError, match="nothing can run: the test waits for an event"):
        threading.Event().wait()


def test_a_starved_thread_runs_late_and_accounts_for_its_wait():
    with simulated() as kernel:
        kernel.process.max_cpu_wait_s = 0.2
        kernel.sleep(1)
        assert 1.1 <= kernel.now <= 1.2
        assert kernel.current.cpu_wait_ns == pytest.approx(kernel.now_ns - 10**9, abs=10)
