"""Prints results in a terminal."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice

from rich.console import Console

from rayrdma.laboratory.checks.registry import HELD, NOT_RUN
from rayrdma.laboratory.costs import Costs
from rayrdma.laboratory.faults.listing import MAX_FULL_LIST, list_briefly, list_faults, list_parties
from rayrdma.terminal import show_facts

from .folder import full_path
from .quantities import format_count, format_party_counts, percentile, round_trips, seconds
from .result import BLOCKED, DECIDED, DONE, UNKNOWN, VIOLATED, Cause, Result, group_by_value
from .verdict import describe_excused

COLOURS = {DECIDED: "green", DONE: "green", VIOLATED: "red", BLOCKED: "yellow", UNKNOWN: "yellow"}
MAX_NAMED_CHECKS = 3


def show_result(console: Console, result: Result) -> None:
    """Print the summary of a run."""
    show_facts(console, result.protocol, headline(result.verdict, result.never_struck), _result_rows(result))


def headline(verdict: str, never_struck: Sequence[str]) -> tuple[str, str]:
    """Return the text and the style of a run's verdict."""
    # Make clear that the run did not survive these faults: they never happened.
    if never_struck and verdict in (DECIDED, DONE):
        return f"{verdict}, but {format_count(len(never_struck), 'fault')} never triggered", "bold yellow"
    return verdict, f"bold {COLOURS[verdict]}"


def _result_rows(result: Result) -> Iterator[tuple[str, str]]:
    if result.verdict not in (DECIDED, DONE) or result.cause is Cause.DURATION:
        yield from (("why", why) for why in result.violations or [result.reason])
    if result.slots:
        yield from _log_rows(result)
    else:
        yield from _decision_rows(result)
    if result.verdict == DECIDED and result.excused:
        yield "undecided", "; ".join(describe_excused(result.excused))
    stops = [round.stopped_at for round in result.round_log if round.stopped_at is not None]
    if stops and result.verdict in (DECIDED, DONE) and result.cause is not Cause.DURATION:
        when = seconds(stops[-1]) if result.engine == "ray" else format_count(int(stops[-1]), "delay")
        yield "stopped", f"after {when}; any later steps were not run"
    times = [round.first_decision_seconds for round in result.round_log if round.first_decision_seconds is not None]
    if len(times) == 1:
        yield "time", f"{seconds(times[0])} to the first decision"
    elif times:
        p50, p99 = seconds(percentile(times, 50)), seconds(percentile(times, 99))
        yield "time", f"p50 {p50}, p99 {p99} to the first decision"
    if taken := [round.rounds_taken for round in result.round_log if round.rounds_taken]:
        mean, p99_rounds = sum(taken) / len(taken), percentile(taken, 99)
        yield "randomised", f"{mean:.3g} rounds to decide on average, p99 {p99_rounds:g}, at most {max(taken)}"
    yield from _measurement_rows(result)
    if result.costs is not None:
        yield "costs", _describe_costs(result.costs, result.first_decision_costs)
    yield "parties", f"{format_party_counts(result.processes, result.clients, result.memories)}, engine {result.engine}"
    if result.machines:
        yield "nodes", _describe_nodes(result)
    if result.topology is not None:
        yield "topology", result.topology
    if result.names:
        yield "names", list_briefly([f"{process} = {name}" for process, name in result.names.items()])
    if result.links:
        yield "links", f"{result.links} (a model; times in ms)"
    yield "rounds", f"{result.rounds}, seed {result.seed}"
    never_struck = set(result.never_struck)
    faults = [f"{fault} (never triggered)" if fault in never_struck else fault for fault in result.faults]
    is_timed = faults and (result.links or result.cause is Cause.DURATION)  # the other rows then count milliseconds
    unit = f" (times in {'s' if result.engine == 'ray' else 'ms'})" if is_timed else ""
    yield "faults", (list_faults(faults) or "none") + unit
    if result.losses:
        yield "losses", list_briefly(result.losses, "; ")
    if result.promises:
        yield "note", result.promises
    if result.signatures:
        used = [f"{name} {used['made']} and {used['verified']}" for name, used in result.signatures.items()]
        yield "signatures", f"made and verified: {list_briefly(used, '; ')}"
    if refused := result.refused_by_devices:
        count = format_count(sum(refused.values()), "operation")
        whose = list_briefly([name if len(refused) == 1 else f"{name} {each}" for name, each in refused.items()])
        yield "refused", f"{count} by devices ({whose})"
    carriers = [f"{name} for {count} pairs" for name, count in result.transports.items()] or ["no memory"]
    if result.queue_pairs:
        carriers.append(f"{result.queue_pairs} queue pairs")
    yield "transports", f"{', '.join(carriers)}; messages {result.messages}"
    for fallback in result.fallbacks:
        yield "fell back", fallback
    yield from _check_rows(result)
    if result.folder is not None:
        yield "folder", full_path(result.folder)
    if result.diagram is not None:
        yield "diagram", full_path(result.diagram)


def _measurement_rows(result: Result) -> Iterator[tuple[str, str]]:
    for name, value in result.metrics.items():
        yield "metric", f"{name} = {'no value' if value is None else f'{value:.6g}'}"
    for name, samples in islice(result.samples.items(), MAX_FULL_LIST):
        statistics = (f"{what} {value:.6g}" for what, value in samples.summary().items() if what != "count")
        yield "samples", f"{name}: {len(samples):,}, {', '.join(statistics)}"
    if len(result.samples) > MAX_FULL_LIST:
        yield "samples", f"{len(result.samples) - MAX_FULL_LIST} more names, which --json prints"


def _describe_costs(costs: Costs, until_decision: Costs | None) -> str:
    """Describe the messages and memory operations. ``--json`` has the other counts."""

    def describe(spent: Costs) -> str:
        return f"{format_count(spent.messages, 'message')} and {format_count(spent.memory_operations, 'operation')}"

    early = "" if until_decision is None else f"; {describe(until_decision)} until the first decision"
    missing = format_count(costs.uncounted, "process whose actor was lost", "processes whose actors were lost")
    return f"{describe(costs)}{early}{f'; without {missing}' if costs.uncounted else ''}"


def _check_rows(result: Result) -> Iterator[tuple[str, str]]:
    """Yield how many checks hold, and why each of the others did not run."""
    counts = Counter(each.status for each in result.check_results)
    if counts[HELD] == counts.total():
        yield "checks", f"all {counts[HELD]} hold" if counts else "none has run"
        return
    yield "checks", ", ".join(f"{counts[status]} {status}" for status in (VIOLATED, HELD, NOT_RUN) if counts[status])
    by_reason: dict[str, list[str]] = {}
    for each in result.check_results:
        if each.status == NOT_RUN:
            by_reason.setdefault(each.reason, []).append(each.name)
    for reason, names in by_reason.items():
        yield NOT_RUN, f"{', '.join(names) if len(names) <= MAX_NAMED_CHECKS else f'{len(names)} checks'}: {reason}"


def _decision_rows(result: Result) -> Iterator[tuple[str, str]]:
    """Yield the rows that show which processes decided which value, and after how many delays."""
    deciders = group_by_value(result.decisions.items())
    rows = [f"{value} by {list_parties(processes)}" for value, processes in deciders.items()]
    yield from (("decision", row) for row in (rows if len(rows) <= MAX_FULL_LIST else [list_briefly(rows, "; ")]))
    if result.first_decision_delays is not None:
        trips = round_trips(result.first_decision_delays)
        yield (
            "delays",
            f"{result.first_decision_delays} to the first decision, {trips}{_describe_later_decisions(result)}",
        )


def _describe_nodes(result: Result) -> str:
    """Describe what runs on each node, and whether the protocol survives the loss of one node.

    The second part is omitted for a shared-memory graph, where it depends on which processes survive.
    """
    at = {name: f" ({address})" for name, address in result.addresses.items()}
    lines = [f"{name}{at.get(name, '')}: {list_parties(parties, ' ')}" for name, parties in result.machines.items()]
    lines = [list_briefly(lines, "; ")]
    if result.needed:
        lines.append(f"the loss of {' or '.join(result.needed)} exceeds the protocol's tolerance")
    elif result.topology is None:
        lines.append("the protocol survives the loss of any one node")
    return "; ".join(lines)


def _log_rows(result: Result) -> Iterator[tuple[str, str]]:
    """Yield the rows for a replicated log: the slots that each process applied, and the delays per slot."""
    applied = list_briefly([f"{name}: {slot}" for name, slot in result.slots.items()])
    yield "log", f"{format_count(max(result.slots.values()), 'slot')}; applied by {applied}"
    if delays := result.round_log[-1].slots:
        yield "delays", f"p50 {percentile(delays, 50)}, at most {max(delays)} from a slot's proposal to its decision"


def _describe_later_decisions(result: Result) -> str:
    """Describe the delays of every decision after the first, in the last round that decided. Empty if there is none."""
    last = next((round for round in reversed(result.round_log) if round.decided), None)
    delays = sorted([*last.delays.values()][1:]) if last is not None else []
    if not delays:
        return ""
    span = str(delays[0]) if delays[0] == delays[-1] else f"{delays[0]} to {delays[-1]}"
    return f"; the others after {span}"
