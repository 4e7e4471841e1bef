"""Measures what the actors of one private Ray use. Other programs on the host do not count."""

from __future__ import annotations

import contextlib
import os
import re
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from tests.leftovers import actors

MEMORY, FILES, THREADS, SHARED_MEMORY = "memory, MB", "open files", "threads", "/dev/shm, MB"
LOG_DIRECTORY = re.compile(r"/dev/shm/rayrdma-[^/\s]+")
BLOCK_BYTES = 512


class Gauges(NamedTuple):
    """The sum of each gauge, and a description of each process."""

    totals: dict[str, float]
    processes: list[str]


def read_gauges(mark: str) -> Gauges:
    """Measure the Ray actors with a mark, their children, and the directories in /dev/shm that they map."""
    totals = Counter[str]()
    descriptions = []
    directories = set()
    for pid, title in _with_children(actors(mark)).items():
        with contextlib.suppress(OSError, KeyError):  # the process has just exited
            usage = _usage(pid)
            directories.update(LOG_DIRECTORY.findall(Path(f"/proc/{pid}/maps").read_text()))
            totals.update(usage)
            descriptions.append(f"{title}: {usage[MEMORY]:.0f} MB, {usage[FILES]} files, {usage[THREADS]} threads")
    return Gauges({**totals, SHARED_MEMORY: sum(map(_directory_bytes, directories)) / 1e6}, sorted(descriptions))


def _with_children(titles: dict[int, str]) -> dict[int, str]:
    found = dict(titles)
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            if (parent := int(_fields(status)["PPid"])) in titles:
                found[int(status.parent.name)] = f"child of {titles[parent]}"
    return found


def _usage(pid: int) -> dict[str, float]:
    status = _fields(Path(f"/proc/{pid}/status"))
    return {
        MEMORY: int(status["RssAnon"].split()[0]) * 1024 / 1e6,
        FILES: len(os.listdir(f"/proc/{pid}/fd")),
        THREADS: int(status["Threads"]),
    }


def _fields(status: Path) -> dict[str, str]:
    return dict(line.split(":", 1) for line in status.read_text().splitlines())


def _directory_bytes(directory: str) -> int:
    """Return the space that the files occupy. Hard links count once, and holes not at all."""
    sizes = {}
    for root, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):
                status = os.lstat(os.path.join(root, name))
                sizes[status.st_ino] = status.st_blocks * BLOCK_BYTES
    return sum(sizes.values())
