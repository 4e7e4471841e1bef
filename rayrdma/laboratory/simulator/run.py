"""Inspection of a finished kernel: the `Observation` for the checks, and which faults had an effect."""

from __future__ import annotations

import math
from functools import partial

from rayrdma.laboratory.checks.ending import is_over
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.costs import count_trace
from rayrdma.laboratory.faults.plan import (
    After,
    Byzantine,
    ClockSkew,
    Crash,
    Fault,
    LostCompletion,
    Partition,
    Pause,
    Restart,
)
from rayrdma.model.trace import Crashed, Event, LeaderChanged, Paused, Resumed

from .kernel import Kernel

BACKGROUND_EVENTS = Crashed | Paused | Resumed | LeaderChanged
"""Trace events that occur even if no process is active any more, and so do not show that the run was in progress."""
NO_TRACE = dict.fromkeys(("trace", "log"), "the run was not traced")


def observe(kernel: Kernel) -> Observation:
    """Return the `Observation` of a finished kernel, which the checks take as input."""
    at_rest = kernel.quiescent and 2 * len(kernel.world.dead_memories) < len(kernel.memories)
    up = [process.id for process in kernel.processes if not (process.crashed or process.byzantine)]
    trace = None if kernel.trace is None else tuple(kernel.trace)
    byzantine = frozenset(process.id for process in kernel.processes if process.byzantine)
    signatures = kernel.signatures()
    count_costs = None
    if trace is not None:
        count_costs = partial(count_trace, trace, kernel.graph, byzantine, signatures, kernel.signatures_at_decision)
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
        signatures=signatures,
        rounds_taken=kernel.rounds_taken(),
        crashed=frozenset(process.id for process in kernel.processes if process.crashed or process.restarts),
        crashed_memories=frozenset(kernel.world.dead_memories),
        ended=kernel.quiescent,
        stopped_at=None if kernel.quiescent else kernel.now - kernel.start_time,
        unknown=NO_TRACE if kernel.trace is None else {},
        _count_costs=count_costs,
    )


def round_is_over(kernel: Kernel) -> bool:
    """Return whether a kernel has stopped because its round was over, and not because of a limit."""
    may_decide = not kernel.quiescent and kernel.has_only_settled() and kernel.awaits_new_timer()
    return is_over(kernel.protocol, at_rest=kernel.quiescent, all_finished=kernel.all_finished(), may_decide=may_decide)


def fault_had_effect(fault: Fault, kernel: Kernel) -> bool:
    """Return whether a fault affected this run. One that came after the protocol had finished did not."""
    trace = kernel.trace or []
    if isinstance(fault, Byzantine):  # a process that crashes at the start never runs its behaviour
        return kernel.has_started(fault.process)
    if isinstance(fault, Restart | LostCompletion | ClockSkew):
        return fault in kernel.world.struck
    if isinstance(fault, Partition):
        return any(fault.at <= event.time < fault.until and not isinstance(event, BACKGROUND_EVENTS) for event in trace)
    position = next((index for index, event in enumerate(trace) if _is_event_of_fault(fault, event)), None)
    if isinstance(fault, Crash):
        if position is None:  # the crash never happened, or happened in an earlier instance
            return fault.process in kernel.world.dead_processes or fault.memory in kernel.world.dead_memories
        had_finished = fault.process is None or kernel.has_finished(fault.process)
        if isinstance(fault.at, After) or not (had_finished and kernel.all_finished()):
            return True
    return position is not None and any(not isinstance(event, BACKGROUND_EVENTS) for event in trace[position:])


def _is_event_of_fault(fault: Crash | Pause, event: Event) -> bool:
    if isinstance(fault, Crash):
        party = ("process", fault.process) if fault.memory is None else ("memory", fault.memory)
        return isinstance(event, Crashed) and (event.what, event.number) == party
    if not isinstance(event, Paused) or event.process != fault.process:
        return False
    # An instance may begin in the middle of a pause, so the event can be later than the planned start.
    return math.ceil(fault.at) <= event.time <= math.ceil(fault.until)
