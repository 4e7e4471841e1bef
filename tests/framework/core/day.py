"""A day of a log in minutes: ten million commands, while the memory that each replica takes stays what it was.

python -m tests.framework.core.day [--commands N]
"""

from __future__ import annotations

import argparse
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from multiprocessing import get_context
from pathlib import Path

from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.laboratory.bench.followers import REPLICAS, exit_with_parent
from rayrdma.laboratory.bench.log import SteppedReplica, temporary_log_directory

WARM = 0.2
"""So much of the day is over before the memory is looked at for the first time."""
GROWTH = 1.1


def own_bytes() -> int:
    """Memory that this process has to itself; the memories of the log do not count."""
    for line in Path("/proc/self/smaps_rollup").read_text().splitlines():
        if line.startswith("Anonymous:"):
            return int(line.split()[1]) * 1024
    raise AssertionError("the kernel does not tell")


class Scale:
    """Looks at the memory twice."""

    def __init__(self, commands: int) -> None:
        self._first = WARM * commands
        self.bytes: list[int] = []

    def look(self, count: int) -> None:
        """After so many commands."""
        if not self.bytes and count >= self._first:
            self.bytes.append(own_bytes())

    def end(self) -> tuple[int, int]:
        """Early in the day, and at its end."""
        return self.bytes[0], own_bytes()


def follow(name: str, id: int, commands: int) -> tuple[int, int]:
    """In a process of its own."""
    replica, scale = SteppedReplica(LogDirectory(name), id), Scale(commands)
    while (count := replica.count) < commands:
        replica.follow()
        scale.look(count)
    return scale.end()


def day(commands: int) -> list[tuple[int, int]]:
    """The memory of each replica, in bytes, early in the day and at its end."""
    with (
        temporary_log_directory() as folder,
        closing(SteppedReplica(folder, 0)) as leader,
        ProcessPoolExecutor(REPLICAS - 1, get_context("forkserver"), exit_with_parent) as pool,
    ):
        scale = Scale(commands)
        leader.open()
        followers = [pool.submit(follow, folder.path.name, id, commands) for id in range(1, REPLICAS)]
        while len(folder.membership.registered()) < REPLICAS:
            time.sleep(0.01)
        while not all(follower.done() for follower in followers):
            leader.submit_batch(commands)
            leader.step()
            scale.look(leader.count)
        return [scale.end(), *(follower.result() for follower in followers)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--commands", type=int, default=10_000_000)
    commands = parser.parse_args().commands
    began = time.monotonic()
    for id, (early, late) in enumerate(day(commands)):
        print(
            f"p{id}: {early / 2**20:.1f} MiB after {WARM:.0%} of {commands:,} commands, {late / 2**20:.1f} at the end"
        )
        assert late < GROWTH * early, f"p{id} grows"
    print(f"{time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
