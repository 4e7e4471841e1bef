"""The table's large runs, in which each process executes a protocol's own code, unlike in the array engine."""

from __future__ import annotations

import time

import msgspec

from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.experiment import Experiment, RunConfig, ScalingConfig
from rayrdma.laboratory.faults.plan import CrashSet
from rayrdma.laboratory.results.result import DECIDED, UNKNOWN
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.capacity import NotEnoughMemory

DEGREE, CRASHED_FRACTION, TIMEOUT_S = 8, 0.6, 120


class LargeSystem(msgspec.Struct, frozen=True):
    """The protocol, the size and the engine of a large run."""

    protocol: str
    processes: int
    engine: str

    @property
    def mode(self) -> str:
        """The table's word for the engine."""
        return "live" if self.engine == "ray" else "simulated"


LIVE_SYSTEM = LargeSystem("hybrid-ben-or-common-coin", 1000, "ray")
THOROUGH_SYSTEM = LargeSystem("mm-paxos-linear", 100_000, "sim")
"""The talk's largest size. Hybrid Ben-Or cannot run at it, because it sends n² messages in each phase."""


class LargeRun(msgspec.Struct, frozen=True):
    """The result of one round of a large system.

    Attributes:
        reason: the explanation of the verdict, or what this host lacks for the run.
        seconds: the time of the whole run, with its set-up.
        holds: whether the survivors decided; None if the host could not run the round to its end.
    """

    system: LargeSystem
    reason: str
    seconds: float
    holds: bool | None


def measure_large_run(system: LargeSystem) -> LargeRun:
    """Run a system on an expander, with the protocol's checks, and crash most of its processes."""
    began = time.monotonic()
    try:
        result = Experiment(
            system.protocol,
            scaling=ScalingConfig(topology=make_topology("random-regular", processes=system.processes, degree=DEGREE)),
            run=RunConfig(system.engine, timeout=TIMEOUT_S),
            faults=[CrashSet("random", CRASHED_FRACTION)],
        ).run()
    except (EnvironmentProblem, NotEnoughMemory) as error:  # a small host suffices for the rest of the table
        return LargeRun(system, str(error), time.monotonic() - began, None)
    holds = None if result.verdict == UNKNOWN else result.verdict == DECIDED
    return LargeRun(system, result.reason, time.monotonic() - began, holds)
