"""Solve an integer program with HiGHS, through scipy, in a process whose crash costs only the solution.

HiGHS's symmetry detection reads beyond an array on some highly symmetric graphs, such as the Hoffman-Singleton graph:
the segmentation fault is in ``HighsSymmetryDetection::partitionRefinement``. Detection is still tried first, because it
halves the time on tori and hypercubes, and proves better bounds within a limit.
"""

from __future__ import annotations

import math
import threading
import time
import warnings
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from .isolation import TimedOut, WorkerCrashed, call_isolated

Numbers = npt.NDArray[np.float64]

OVERRUN_TIMEOUT_S = 5.0
"""How long after its time limit the solver is killed. It does not check the clock in all of its phases."""


class Program(NamedTuple):
    """Maximise ``objective @ x`` over integers with ``matrix @ x >= low`` and ``0 <= x <= highest``."""

    objective: Numbers
    matrix: Any
    low: Numbers
    highest: Numbers


def maximise(
    program: Program, seconds: float | None, nodes: int | None = None, cancelled: threading.Event | None = None
) -> tuple[Numbers, float]:
    """Solve a program within a time limit and a limit on search tree nodes. Warn if the solver crashes on it.

    Returns:
        The best solution found (zeros if there is none), and an upper bound on the objective (infinite if unknown).
    """
    unsolved = np.zeros(len(program.objective)), math.inf
    deadline = math.inf if seconds is None else time.monotonic() + seconds
    for detect_symmetry in (True, False):
        left_s = max(0.0, deadline - time.monotonic())
        attempt = partial(_solve, program, left_s, nodes, detect_symmetry)
        try:
            return call_isolated(attempt, cancelled, left_s + OVERRUN_TIMEOUT_S)
        except TimedOut:
            return unsolved
        except WorkerCrashed as error:
            cause = str(error)
    warnings.warn(
        f"the exact solver failed ({cause}), so the bounds are valid but may not be exact; "
        "check the free memory, or upgrade scipy",
        stacklevel=1,
    )
    return unsolved


def _solve(program: Program, seconds: float, nodes: int | None, detect_symmetry: bool) -> tuple[Numbers, float]:
    from scipy.optimize import Bounds, LinearConstraint, milp

    # scipy does not know mip_detect_symmetry, and passes it on to HiGHS.
    options = {"time_limit": seconds, "mip_rel_gap": 0.0, "mip_detect_symmetry": detect_symmetry}
    if nodes is not None:
        options["node_limit"] = nodes
    result = milp(
        -program.objective,
        integrality=np.ones(len(program.objective)),
        bounds=Bounds(0, program.highest),
        constraints=LinearConstraint(program.matrix, program.low, np.inf),
        options=options,
    )
    solution: Numbers = np.zeros(len(program.objective)) if result.x is None else result.x
    bound = math.inf if result.mip_dual_bound is None else -float(result.mip_dual_bound)
    return solution, bound
