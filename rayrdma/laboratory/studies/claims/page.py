"""Render the comparison table as a self-contained HTML page. Every figure on it is also in ``table.json``."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from rayrdma.clusters.nic import NicCache
from rayrdma.laboratory.results.html import Cell as GridCell
from rayrdma.laboratory.results.html import (
    collapsible,
    escape_text,
    figure,
    grid,
    page,
    reproduction_section,
    verdict_paragraph,
)
from rayrdma.laboratory.results.plots import inline
from rayrdma.laboratory.results.quantities import format_count, round_trips, seconds
from rayrdma.laboratory.results.result import BLOCKED, DECIDED, VIOLATED
from rayrdma.laboratory.studies.tradeoff.drawing import draw
from rayrdma.laboratory.studies.tradeoff.sweep import MAX_ASYNCHRONOUS_PROCESSES

from .bounds import BoundMeasured
from .cells import MEASURED, RDMA_FULL, RDMA_SCALE, Cell, Row
from .chart import draw_latencies
from .findings import explain
from .live import INPUTS
from .table import Table, format_run_counts

TALK = "RDMA: Provably More Powerful Communication"


def render(table: Table) -> str:
    """Return the complete HTML page for the table."""
    sections = [
        _head(table),
        _comparison(table),
        _tolerance(table),
        _findings(table),
        _bounds(table),
        _scales(table),
        _delays(table),
        _live(table),
        _reproduce(table),
    ]
    return page(f"{TALK}, measured", sections)


def _head(table: Table) -> str:
    if table.unfinished is not None:
        verdict = verdict_paragraph(f"Unfinished: {table.unfinished}", False)
    elif table.holds:
        verdict = verdict_paragraph(f"All measurements match the claims: {format_run_counts(table)}.", True)
    else:
        verdict = verdict_paragraph("Some measurements do not match the claims: see the crosses.", False)
    simulator = (
        "in a simulator under an adversary that chooses delays, leaders and crashes "
        f"(up to {table.schedules:,} schedules per bound)"
    )
    engines = [simulator] * bool(table.bounds) + ["with real processes on Ray"] * bool(table.latencies)
    where = f" {', and '.join(engines)}" if engines else ""
    return (
        f"<header><h1>{TALK}, measured</h1>"
        '<p class="lead">The comparison table of the talk. Each cell has its claim and, below it, what running the '
        f"protocols showed{where}. There are n processes and m memories, and f of them fail.</p>{verdict}</header>"
    )


def _comparison(table: Table) -> str:
    """Render the talk's table. Each cell shows its claim, a pass or fail mark, and a summary of the measurement."""

    def render_cell(cell: Cell) -> str:
        kind = _mark(cell.holds) if cell.status == MEASURED else "pending"
        return f'<span class="{kind}">{escape_text(cell.measured)}</span>'

    shown = _compare(table, [row for row in table.rows if not row.beyond], render_cell)
    return (
        f'{shown}<p class="footnote">Shared memory and RDMA Full keep their tolerance while a minority of the '
        "memories has crashed (m&nbsp;≥&nbsp;2f&nbsp;+&nbsp;1), as the talk's footnote says. A round trip is two "
        "delays: a message takes one, a memory operation two, and a local step none. The value x, between 0 and f, "
        "depends on the graph.</p>"
    )


def _compare(table: Table, rows: Iterable[Row], render_cell: Callable[[Cell], str]) -> str:
    heads = "".join(
        f"<th>{escape_text(system.name)}<small>{escape_text(system.algorithm)}</small></th>" for system in table.columns
    )
    body = "".join(
        f"<tr><th>{escape_text(row.name)}<small>{escape_text(row.measured)}</small></th>"
        + "".join(
            f'<td data-system="{escape_text(system.name)}">'
            f'<span class="claim">{escape_text(cell.claim).replace("-", "&ndash;")}'
            f"</span>{render_cell(cell)}</td>"
            for system, cell in zip(table.columns, row.cells, strict=True)
        )
        + "</tr>"
        for row in rows
    )
    return (
        f'<table class="comparison"><colgroup><col class="property"><col span="{len(table.columns)}"></colgroup>'
        f"<thead><tr><th></th>{heads}</tr></thead><tbody>{body}</tbody></table>"
    )


def _mark(holds: bool | None) -> str:
    return {True: "holds", False: "broken", None: "figure"}[holds]


def _tolerance(table: Table) -> str:
    if not table.points:
        return ""
    drawing = inline(draw(table.points, NicCache())["tolerance"], "tolerance", "Tolerance against connections per NIC")
    caption = (
        f"Crashes that {table.points[0].processes} processes tolerate, by connections per NIC. Filled markers: any "
        "set of this many crashes is tolerated. Hollow markers: a known attack blocks with this many. The range in "
        "between is unknown. Hybrid Ben-Or was run at both markers."
    )
    return figure(drawing, caption)


def _findings(table: Table) -> str:
    """Render a collapsible table of the findings behind each cell. It starts expanded if any claim failed."""

    def render_cell(cell: Cell) -> str:
        return (
            '<ul class="findings">'
            + "".join(
                f'<li class="{_mark(finding.holds)}"><b>{escape_text(finding.what)}</b>'
                f"{escape_text(finding.found)}</li>"
                for finding in cell.findings
            )
            + "</ul>"
        )

    broken = any(cell.holds is False for row in table.rows for cell in row.cells)
    compared = _compare(table, table.rows, render_cell)
    return collapsible("Findings for each cell, and rows beyond the talk", compared, open=broken)


def _bounds(table: Table) -> str:
    if not table.bounds:
        return ""
    heads = ["bound", ">n", ">m", ">processes crashed", ">memories crashed", ">Byzantine"]
    heads += [">schedules", f">{DECIDED}", f">{BLOCKED}", f">{VIOLATED}", "what it shows"]
    rows: list[list[GridCell] | str] = []
    for protocol in dict.fromkeys(bound.protocol for bound in table.bounds):
        rows.append(f"`{protocol}")
        rows.extend(_bound(bound) for bound in table.bounds if bound.protocol == protocol)
    return collapsible(
        "At the bound, and one past it",
        "<p>Each schedule has its own seed, and slow configurations run fewer. At the bound, crashes "
        "happen at any moment, even between the operations of one step. Past the bound, they happen at the start. "
        "A Byzantine process follows an attack that applies to its protocol, chosen at random for each schedule. "
        "Past the bound it stays silent, equivocates if quorums are too small, or overwrites whatever it can. Every "
        "run is checked for agreement, validity, the rules of the model and the invariants of its protocol.</p>",
        grid(heads, rows),
    )


def _bound(bound: BoundMeasured) -> list[GridCell]:
    return [
        bound.side,
        str(bound.processes),
        str(bound.memories),
        f"{bound.crashed_processes} of {bound.processes}",
        f"{bound.crashed_memories} of {bound.memories}" if bound.memories else "-",
        f"{bound.byzantine} of {bound.processes}" if bound.byzantine else "-",
        f"{bound.schedules:,}",
        *(f"{bound.verdicts.get(verdict, 0):,}" for verdict in (DECIDED, BLOCKED, VIOLATED)),
        (f"{bound.topology}: {_why(bound)}" if bound.topology else _why(bound), bound.holds),
    ]


def _why(bound: BoundMeasured) -> str:
    if not bound.why and bound.byzantine:
        return "all correct processes decide, under every applicable attack"
    if not bound.why:
        return f"all decide; in {bound.all_crashed:,} schedules every planned crash happened"
    if bound.disagreements:
        others = bound.verdicts.get(VIOLATED, 0) - bound.disagreements
        broken = f", another check violated in {others:,} more" if others > 0 else ""
        return f"two decisions in {bound.disagreements:,} of them{broken}; seed {bound.seed}: {bound.why}"
    return explain(bound)


def _scales(table: Table) -> str:
    if not table.scales:
        return ""
    heads = [">n", ">connections, all to all", ">connections, sparse", ">permissions, all to all"]
    heads += [">permissions, sparse", ">survivors", ">rounds", ">time per round", ">messages per phase", "result"]
    rows: list[list[GridCell]] = [
        [
            f"{scale.processes:,}",
            *(
                f"{counts[system.protocol]:,}"
                for counts in (scale.connections, scale.permissions)
                for system in (RDMA_FULL, RDMA_SCALE)
            ),
            f"{scale.survivors:,}",
            str(scale.rounds),
            seconds(scale.seconds),
            f"{scale.messages:,.0f}",
            (scale.reason, scale.holds),
        ]
        for scale in table.scales
    ]
    return collapsible(
        "How many processes fit",
        "<p>The state that one memory's NIC must hold, with all-to-all sharing and on a random regular graph. Each "
        "row also has a run of Hybrid Ben-Or on that graph, with a common coin and all crashes before the start. "
        f"Every survivor has its own input and, for n up to {MAX_ASYNCHRONOUS_PROCESSES:,}, its own message order. "
        "The run used one OS process; <code>rayrdma scale</code> distributes it over a cluster.</p>",
        grid(heads, rows),
    )


def _delays(table: Table) -> str:
    if not table.delays:
        return ""
    rows: list[list[GridCell]] = [
        [
            measured.protocol,
            str(measured.processes),
            str(measured.memories),
            *_trips(measured.claimed, measured.common_case),
            *_trips(measured.claimed_take_over, measured.take_over),
            ", ".join(format_count(count, kind) for kind, count in measured.operations.items()),
        ]
        for measured in table.delays
    ]
    heads = ["`protocol", ">n", ">m", ">claimed", ">counted", ">round trips"]
    heads += [">failover, claimed", ">counted", ">round trips"]
    return collapsible(
        "Delays to the first decision",
        "<p>Each one-way trip takes one delay. The first columns show the best case. The failover columns show what "
        "a new leader needs after a crash, counted from its election.</p>",
        grid([*heads, "issued by the first to decide"], rows),
    )


def _trips(claimed: int, counted: int | None) -> list[GridCell]:
    if counted is None:
        return [str(claimed), ("none", False), ""]
    return [str(claimed), (str(counted), counted == claimed), round_trips(counted).split()[0]]


def _live(table: Table) -> str:
    if not table.latencies:
        return ""
    latencies: list[list[GridCell]] = [
        [
            latency.protocol,
            f"{latency.rounds:,}",
            (" or ".join(sorted(latency.delays, key=int)), latency.holds),
            *("-" if value is None else seconds(value) for value in (latency.p50, latency.p99)),
            ", ".join(latency.transports) or "-",
            latency.messages,
        ]
        for latency in table.latencies
    ]
    kills: list[list[GridCell]] = [
        [
            kill.protocol,
            kill.fault,
            "-" if kill.seconds is None else seconds(kill.seconds),
            "-" if kill.delays is None else str(kill.delays),
            (", ".join(f"{process}: {value}" for process, value in kill.decisions.items()) or kill.reason, kill.holds),
        ]
        for kill in table.kills
    ]
    caption = (
        "Time to the first decision, on a logarithmic axis. The dot is p50 and the bar p99. The cross is the round "
        "in which the leader was killed, including the heartbeat timeout."
    )
    return collapsible(
        "On Ray, with real processes",
        f"<p>{len(INPUTS)} process actors, and the memory actors that a protocol needs, run all of its rounds. Times "
        "run from the call of the protocol to the decision, in the first process to decide.</p>",
        figure(draw_latencies(table.latencies, table.kills), caption),
        grid(["`protocol", ">rounds", ">delays", ">p50", ">p99", "memories over", "messages over"], latencies),
        "<h3>The leader killed in mid-round</h3>"
        "<p>Process p0 gets SIGKILL right after the operation that the table names, and its heartbeats stop. If the "
        "protocol needs a leader, another process is elected automatically.</p>",
        grid(["`protocol", "`killed", ">after", ">delays", "survivors decided"], kills),
    )


def _reproduce(table: Table) -> str:
    blocked = next((bound for bound in table.bounds if bound.expected == BLOCKED and bound.crashed_memories), None)
    command = f"rayrdma table --engine {table.engine}\n"
    if blocked is not None:
        command += (
            f"rayrdma run {blocked.protocol} --processes {blocked.processes} --memories {blocked.memories} "
            f"--schedule adversary --seed {blocked.seed} --crash {','.join(blocked.faults)}\n"
        )
    return collapsible(
        "Reproduce these results",
        "<p>The simulated runs are deterministic and give the same results everywhere. "
        "The times on Ray depend on the host.</p>",
        reproduction_section(
            command,
            table.machine,
            table.elapsed,
            table.versions,
            seeds=f"{table.seed} to {table.seed + table.schedules - 1}",
        ),
    )
