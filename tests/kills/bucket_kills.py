"""Measures writes to an S3 server that adds a delay to each request, and kills all of Ray at once under load.

Each try is a program with a Ray of its own. It restores a counter, and reports every count that is acknowledged to it.
The next try must find at least the highest of them.
"""

import argparse
import os
import random
import select
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import ray

import rayrdma
from rayrdma.framework.node.log_directory import LogDirectory
from tests.framework.storage.slow_proxy import slow_proxy
from tests.ray_home import use_ray_home

CALLERS, BURST, BURSTS, MEASURE_S = 100, 1_000, 10, 5.0
MIN_WRITES_PER_S, MAX_BURST_S = 800, 2.0
START_TIMEOUT_S = 120.0


class Tally:
    def __init__(self):
        self.count = 0

    def add(self, n=1):
        self.count += n
        return self.count


def open_tally(name):
    ray.init("local", num_cpus=2, include_dashboard=False, object_store_memory=100 << 20, logging_level="error")
    return rayrdma.replicated(Tally).options(name=name, get_if_exists=True).remote()


def writes_per_s(tally, callers):
    def call(deadline):
        while time.monotonic() < deadline:
            tally.add()

    with ThreadPoolExecutor(callers) as threads:
        list(threads.map(call, [time.monotonic() + 1] * callers))  # opens the sessions
        before, began = tally.add(0), time.monotonic()
        list(threads.map(call, [began + MEASURE_S] * callers))
        seconds = time.monotonic() - began
    return (tally.add(0) - before) / seconds


def burst_s(tally):
    began = time.monotonic()
    ray.get([tally.add.remote() for _ in range(BURST)])
    return time.monotonic() - began


def measure():
    """Print the figures, and return whether they meet the targets."""
    tally = open_tally("measured")
    bursts = [burst_s(tally) for _ in range(BURSTS)]
    alone, together = writes_per_s(tally, 1), writes_per_s(tally, CALLERS)
    print(f"one caller: {alone:.1f} writes a second, {1000 / alone:.0f} ms each")
    print(f"{CALLERS} callers: {together:,.0f} writes a second (target: {MIN_WRITES_PER_S})")
    print(
        f"{BURSTS} bursts of {BURST:,} .remote() calls: first {bursts[0]:.2f} s, median "
        f"{statistics.median(bursts):.2f} s, longest {max(bursts):.2f} s (target: {MAX_BURST_S:g} s)",
        flush=True,
    )
    tally.stop(delete=True)
    ray.shutdown()
    return together >= MIN_WRITES_PER_S and max(bursts) < MAX_BURST_S


def count_until_killed(report):
    """Write the shared-memory directory, the restored count, and then each acknowledged count to a descriptor."""
    tally = open_tally("killed")
    os.write(report, f"{tally._info.log_directory().path.name} {tally.add(0)}\n".encode())

    def call():
        while True:
            os.write(report, b"%d\n" % tally.add())

    for _ in range(8):
        threading.Thread(target=call, daemon=True).start()
    while True:
        os.write(report, b"%d\n" % max(ray.get([tally.add.remote() for _ in range(50)])))


def kill_tree(program):
    """Freeze a program and all its descendants, so that none can react, and then kill them."""
    import psutil  # Ray bundles it, so it can be imported only after Ray

    everyone = [psutil.Process(program.pid), *psutil.Process(program.pid).children(recursive=True)]
    for number in signal.SIGSTOP, signal.SIGKILL:
        for each in everyone:
            with suppress(psutil.NoSuchProcess):
                each.send_signal(number)
    program.wait()


def try_once(load_s):
    """Run a program under load and kill it. Return the count that it has restored, and the last acknowledged one."""
    source, sink = os.pipe()
    command = [sys.executable, "-m", __spec__.name, "--report", str(sink)]
    program = subprocess.Popen(command, pass_fds=[sink])
    os.close(sink)
    with open(source) as reports, ThreadPoolExecutor(1) as reader:
        try:
            assert select.select([reports], [], [], START_TIMEOUT_S)[0], "the program has not started"
            directory, restored = reports.readline().split()
            counts = reader.submit(reports.read)
            time.sleep(load_s)
        finally:
            kill_tree(program)
        LogDirectory(directory).remove()
        return int(restored), max(map(int, [restored, *counts.result().split()]))


def kill(tries):
    """Print what each kill has lost, and return whether none has lost anything."""
    _, acknowledged = try_once(random.uniform(0.5, 2.5))
    losses = 0
    for number in range(1, tries + 1):
        restored, latest = try_once(random.uniform(0.5, 2.5) if number < tries else 0)
        print(f"kill {number}: {acknowledged:,} calls were acknowledged, and {restored:,} restored", flush=True)
        losses += restored < acknowledged
        acknowledged = latest
    print(f"{losses} of {tries} kills lost an acknowledged call")
    return not losses


@contextmanager
def slow_bucket(delay_s):
    """Make a bucket with this delay the storage path of this process and its children."""
    from tests.framework.persistence.test_bucket import Server  # imported late: the tries do not need pytest

    with tempfile.TemporaryDirectory(prefix="s3-") as data, tempfile.TemporaryDirectory(prefix="r") as logs:
        os.environ |= {"AWS_EC2_METADATA_DISABLED": "true", "RAY_TMPDIR": logs}
        server = Server(Path(data))
        try:
            with slow_proxy(server.address, lambda *_: time.sleep(delay_s)) as address:
                os.environ["RAYRDMA_STORAGE_PATH"] = server.uri.replace(server.address, address)
                yield
        finally:
            server.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--delay-ms", type=float, default=20, help="what is added to each request")
    parser.add_argument("--kills", type=int, default=20, help="how often to kill all of Ray; 0 only measures")
    parser.add_argument("--no-figures", action="store_true", help="only kill")
    parser.add_argument("--report", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.report is not None:
        count_until_killed(options.report)
    if not shutil.which("minio"):
        sys.exit("minio is not on the PATH; run make test-tools, and add .venv/minio/bin")
    use_ray_home()
    with slow_bucket(options.delay_ms / 1000):
        is_fast = options.no_figures or measure()
        is_safe = not options.kills or kill(options.kills)
    sys.exit(0 if is_fast and is_safe else 1)


if __name__ == "__main__":
    main()
