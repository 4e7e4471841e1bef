"""Inspection of a finished kernel: the `Observation` for the checks, and whether its round is over."""

from __future__ import annotations

from functools import partial

from rayrdma.laboratory.checks.ending import is_over
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.costs import sum_round

from .kernel import Kernel

NO_TRACE = dict.fromkeys(("trace", "log"), "the run was not traced")


def observe(kernel: Kernel) -> Observation:
    """Return the `Observation` of a finished kernel, which the checks take as input."""
    at_rest = kernel.quiescent and 2 * len(kernel.world.dead_memories) < len(kernel.memories)
    up = [process.id for process in kernel.processes if not (process.crashed or process.byzantine)]
    trace = None if kernel.trace is None else tuple(kernel.trace)
    byzantine = frozenset(process.id for process in kernel.processes if process.byzantine)
    return Observation(
        protocol=kernel.protocol,
        n=len(kernel.processes),
        memories=len(kernel.memories),
        regions=kernel.layout,
        graph=kernel.graph,
        inputs=kernel.inputs,
        decisions=tuple(kernel.decisions),  # a tuple, so that a check cannot modify it
        undecided=kernel.waits() if kernel.quiescent else {},
        finished=frozenset(filter(kernel.has_finished, up)),
        trace=trace,
        byzantine=byzantine,
        survivors=frozenset(up if at_rest else ()),
        signatures=kernel.signatures(),
        rounds_taken=kernel.rounds_taken(),
        crashed=frozenset(process.id for process in kernel.processes if process.crashed or process.restarts),
        crashed_memories=frozenset(kernel.world.dead_memories),
        ended=kernel.quiescent,
        stopped_at=None if kernel.quiescent else kernel.elapsed(),
        samples=kernel.samples,
        duration=kernel.duration,
        has_run_its_duration=kernel.is_time_up and not kernel.quiescent,
        links=kernel.links,
        unknown=NO_TRACE if kernel.trace is None else {},
        _alive=up,
        _count_costs=partial(sum_round, kernel.spent(), kernel.spent_at_decision),
    )


def round_is_over(kernel: Kernel) -> bool:
    """Return whether a kernel has stopped because its round was over, and not because of a limit."""
    if kernel.duration is not None:
        return kernel.is_time_up
    may_decide = not kernel.quiescent and kernel.has_only_settled() and kernel.awaits_new_timer()
    return is_over(kernel.protocol, at_rest=kernel.quiescent, all_finished=kernel.all_finished(), may_decide=may_decide)
