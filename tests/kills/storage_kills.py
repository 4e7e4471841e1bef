"""All processes of a cluster killed at once, Ray included, and the next one goes on with what is stored.

Each caller counts under a name of its own, and one more in a thousand counters of a pool, one after the other.
 What it was told before the end has to be there afterwards, and at most the
one call more that was under way. One more caller takes a lock again and again, whose tokens have to grow.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rayrdma import Counter, Lock
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.cluster import ray_session
from tests.kills.object_kills import Tally
from tests.leftovers import MARK, processes, wait_until_gone
from tests.on_ray import temporary_folder

POOLED, COUNTERS = "pooled", 1_000
CALLERS = "a", "b", "c", POOLED
TOKEN = "token"


class Cluster:
    """A Ray of its own, and a program there that calls the object until the end.

    Args:
        place: where objects are stored.
    Attributes:
        found: what each caller's count was at the beginning.
    """

    def __init__(self, place: Path, counters: int) -> None:
        self._mark = secrets.token_hex(4)
        self._left = contextlib.ExitStack()
        folder = self._left.enter_context(temporary_folder(self._mark))
        environment = os.environ | {MARK: self._mark, "TMPDIR": str(folder), "RAYRDMA_STORAGE_PATH": str(place)}
        environment.pop("RAY_ADDRESS", None)
        program = [sys.executable, "-m", "tests.kills.storage_kills", str(counters)]
        self._caller = self._left.enter_context(subprocess.Popen(program, env=environment, stdout=subprocess.PIPE))
        assert self._caller.stdout is not None
        self._output = self._caller.stdout
        self.found: dict[str, int] = json.loads(self._output.readline())

    def signal(self, number: signal.Signals) -> None:
        """To all its processes at once, but for the one that sweeps up afterwards."""
        told: set[int] = set()
        while new := processes(self._mark).keys() - told:  # some may just have begun
            for pid in new:
                with contextlib.suppress(ProcessLookupError, FileNotFoundError):
                    if b"/dev/shm/" not in Path(f"/proc/{pid}/cmdline").read_bytes():
                        os.kill(pid, number)
            told |= new

    def answers(self) -> Iterator[tuple[str, int]]:
        """What callers were told since the last look, while all stand still."""
        os.set_blocking(self._output.fileno(), False)
        said = self._output.read() or b""
        for line in said.split(b"\n")[:-1]:  # what follows the last line end was cut off
            name, count = line.decode().split()
            yield name, int(count)

    def kill(self) -> None:
        """End it with ``kill -9``."""
        self.signal(signal.SIGKILL)
        self._caller.wait()

    def close(self) -> None:
        """Wait until nothing is left of it."""
        wait_until_gone(lambda: processes(self._mark))
        self._left.close()


class StorageKills:
    """One cluster after the other, with one object. Some are not killed, but stand still until the next one has that.

    Attributes:
        killed: clusters.
    """

    leaders = 5
    transports = ("shm",)

    def __init__(self, counters: int = COUNTERS) -> None:
        self._counters = counters
        self.killed = self.answers = self.replaced = self._token = 0
        self._told = dict.fromkeys(CALLERS, 0)
        self._still: Cluster | None = None
        self._folder = contextlib.ExitStack()
        self._place = self._folder.enter_context(temporary_folder(secrets.token_hex(4)))

    def run(self, transport: str, number: int, rng: random.Random) -> None:
        cluster = Cluster(self._place, self._counters)
        for name, told in self._told.items():
            there = cluster.found.get(name, 0)
            assert there in (told, told + 1), f"{name} was told {told}, and {cluster.found} is there"
        assert cluster.found[TOKEN] > self._token, "a token has fallen"
        self._token = cluster.found[TOKEN]
        before, self._still = self._still, None
        if before is not None:
            before.signal(signal.SIGCONT)
        time.sleep(rng.uniform(0.05, 1.5))
        if before is not None:
            before.kill()
            for name, count in before.answers():
                assert count <= cluster.found[name], f"{name} was told {count} by a cluster that was replaced"
            before.close()
            self.replaced += 1
        self._told = {name: cluster.found[name] for name in CALLERS}
        if number % 8 == 2:
            cluster.signal(signal.SIGSTOP)
            self._hear(cluster)
            self._still = cluster
        else:
            cluster.kill()
            self._hear(cluster)
            cluster.close()
            self.killed += 1

    def _hear(self, cluster: Cluster) -> None:
        for name, count in cluster.answers():
            if name == TOKEN:
                assert count > self._token, f"the token {count} came after {self._token}"
                self._token = count
                continue
            assert count == self._told[name] + 1, f"{name} was told {count} after {self._told[name]}"
            self._told[name] = count
            self.answers += 1

    def summary(self) -> str:
        """What there is to say in the end."""
        if self._still is not None:
            self._still.kill()
            self._still.close()
        self._folder.close()
        return f"{self.replaced} stood still and were replaced; {self.answers} answers, and all of them were there"


def count() -> None:
    """Say what is there, and then call until the end."""
    with ray_session(), ThreadPoolExecutor(8) as threads:  # which starts in a third of the time of a Ray by itself
        locking = threads.submit(Lock, "lock", lease=0.2)
        tally = Tally.options(name="tally", get_if_exists=True).remote()
        lock = locking.result()

        def token() -> int:
            taken = lock.acquire()
            with contextlib.suppress(RuntimeError):  # its lease is short
                lock.release()
            return taken

        counters = [Counter(f"counter {place}") for place in range(int(sys.argv[1]))]
        counts = [counter.value() for counter in counters]
        total = sum(counts)
        assert counts == [len(range(place, total, len(counts))) for place in range(len(counts))], "one has lost a call"
        print(json.dumps({name: tally.count(name) for name in CALLERS} | {TOKEN: token(), POOLED: total}), flush=True)

        def pooled(turns: Iterator[int] = itertools.count(total)) -> int:  # noqa: B008
            """The sum of all counters, by what the next one says."""
            place = next(turns) % len(counters)
            return (counters[place].add() - 1) * len(counters) + place + 1

        def call(name: str) -> None:
            with contextlib.suppress(EnvironmentProblem):  # another cluster has the object
                while True:
                    told = token() if name == TOKEN else pooled() if name == POOLED else tally.add(name)
                    os.write(1, f"{name} {told}\n".encode())

        for name in (*CALLERS, TOKEN):
            threads.submit(call, name)


if __name__ == "__main__":
    count()
