"""How a local sweep scales with cores and with points: ``python -m benchmarks.sweep_scale``.

Each figure is that of the whole command, including its start, its figures and its workers.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time

POINTS_PER_SEED = 10
SWEEP = ("hybrid-ben-or-common-coin", "--topology", "ring,torus", "--fraction", "0,0.2,0.4,0.6,0.8", "--json")


def measure(points: int, processes: int, cores: int) -> tuple[float, float]:
    """Return a sweep's seconds, and the peak MiB of its largest process."""
    allowed = sorted(os.sched_getaffinity(0))[:cores]
    with tempfile.TemporaryDirectory() as folder:
        options = "--processes", str(processes), "--seeds", str(points // POINTS_PER_SEED), "--out", folder
        began = time.monotonic()
        with subprocess.Popen(
            [sys.executable, "-m", "rayrdma", "sweep", *SWEEP, *options],
            stdout=subprocess.DEVNULL,
            preexec_fn=lambda: os.sched_setaffinity(0, allowed),
        ) as command:
            _, status, usage = os.wait4(command.pid, 0)
        assert status == 0
        return time.monotonic() - began, usage.ru_maxrss / 1024


def main() -> None:
    one, two = (measure(1500, 48, cores)[0] for cores in (1, 2))
    print(f"1,500 points of 48 processes: {one:.1f} s on one core, {two:.1f} s on two; ratio {one / two:.2f}")
    for points in 1000, 10_000:
        seconds, peak = measure(points, 12, 2)
        print(f"{points:,} points of 12 processes: {seconds:.1f} s, {peak:.0f} MiB")


if __name__ == "__main__":
    main()
