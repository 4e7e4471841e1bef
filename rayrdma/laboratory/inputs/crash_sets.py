"""Chooses which processes crash: a random fraction, or the worst set that a search finds."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from rayrdma.clusters.attack import Processes, attack
from rayrdma.clusters.spectral import spectrum
from rayrdma.clusters.tolerance import MAX_SOLVER_PROCESSES, hbo_tolerance
from rayrdma.clusters.topology import Topology
from rayrdma.laboratory.faults.plan import After, Byzantine, Crash, CrashSet, Down, Fault, Pause, Restart
from rayrdma.laboratory.simulator.batch import kernels
from rayrdma.model.errors import UsageError

SEED_LIMIT = 2**63
"""The exclusive upper limit for seeds, which the kernels mix as 64-bit integers."""


def choose_crashes(
    crash_set: CrashSet, others: Sequence[Fault], n: int, topology: Topology | None, seed: int
) -> list[Crash] | list[Down]:
    """Return the crashes of a set. They leave out the processes that ``others`` crash or make Byzantine.

    Raises:
        UsageError: no correct process would survive, or the worst set is wanted without a topology.
    """
    faulty = {fault.process for fault in others if isinstance(fault, Crash | Byzantine)}
    if crash_set.until is not None:  # a downtime may overlap none of these, which would depend on the seed
        faulty |= {fault.process for fault in others if isinstance(fault, Down | Pause | Restart)}
    correct = [process for process in random_order(n, seed % SEED_LIMIT).tolist() if process not in faulty]
    if crash_set.choice == "random":
        assert crash_set.fraction is not None
        chosen = {*correct[: crash_count(crash_set.fraction, n)]}
    elif topology is None:
        raise UsageError("the worst crashes depend on a graph; give a topology, or choose random ones")
    else:
        chosen = {*correct} - {*worst_survivors(topology, crash_set.fraction, seed % SEED_LIMIT).tolist()}
    if crash_set.until is not None:
        assert not isinstance(crash_set.at, After)
        return [Down(process, crash_set.at, crash_set.until) for process in sorted(chosen)]
    if len(chosen) == len(correct):
        raise UsageError(f"these faults leave none of the {n} processes correct; lower the fraction that crashes")
    return [Crash(process=process, at=crash_set.at) for process in sorted(chosen)]


def random_order(n: int, seed: int) -> Processes:
    """Return the order in which processes are chosen for random crashes."""
    return np.argsort(kernels.draws(seed, kernels.SURVIVOR, 0, np.arange(n, dtype=np.int32)), kind="stable")


def worst_survivors(topology: Topology, fraction: float | None, seed: int) -> Processes:
    """Search for the survivors that represent the fewest processes. Without a fraction, they are just enough."""
    count = certified_survivors(topology) if fraction is None else topology.n - crash_count(fraction, topology.n)
    return attack(topology, count, seed=seed)


def certified_survivors(topology: Topology) -> int:
    """Return a number k such that any k survivors, with their neighbours, are a majority.

    Up to `MAX_SOLVER_PROCESSES`, the solver looks for the smallest such k. Otherwise eigenvalues give one.
    """
    if topology.n <= MAX_SOLVER_PROCESSES:
        return topology.n - hbo_tolerance(topology).value
    return min(topology.n // 2, spectrum(topology).largest_blocking) + 1


def crash_count(fraction: float, n: int) -> int:
    """Return the number of processes that crash: ``fraction * n``, rounded to the nearest integer.

    Raises:
        UsageError: ``fraction`` is outside [0, 1), or all processes would crash.
    """
    if not 0 <= fraction < 1:
        raise UsageError(
            f"the fraction of the processes that crash must be 0 or more and less than 1, not {fraction:g}"
        )
    crashed = round(fraction * n)
    if crashed >= n:
        raise UsageError(f"a fraction of {fraction:g} crashes all of {n} processes; at least one must survive")
    return crashed
