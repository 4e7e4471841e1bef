"""Runs the comparison, and rewrites the tables and the chart of docs/benchmarks.md: make compare PAGE=1"""

import re
import sys
from pathlib import Path

import msgspec
from matplotlib import rc_context
from matplotlib.figure import Figure as Plot
from matplotlib.ticker import FuncFormatter, NullFormatter
from rich.console import Console

from rayrdma.benchmarks.calls import GUARANTEES
from rayrdma.benchmarks.figures import Figure
from tests.machines.hosts import machines, missing, run

DOCS = Path(__file__).parents[1] / "docs"
WRITE, READ, THROUGHPUT = "a call, 1 caller", "a read, 1 caller", "a call, 100 callers"
WAIT, LOST = "longest wait at a kill -9", "answered calls lost by kill -9"
OURS, OTHERS = "#1f6fb2", "#8a8f98"


def by_contender(figures, group):
    return {name: each for each in figures for what, _, name in [each.name.partition(": ")] if what == group}


def amount(value):
    return f"{float(f'{value:.3g}'):,.0f}"


def label(name):
    text = re.sub(r"^an? ", "", name)
    return text if text.startswith("etcd") else text[0].upper() + text[1:]


def table(header, rows):
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows))


def calls_table(figures):
    writes, reads, many = (by_contender(figures, group) for group in (WRITE, READ, THROUGHPUT))
    header = (
        "",
        "Write p50, µs",
        "Write p99, µs",
        "p50 ÷ plain actor's",
        "Read p50, µs",
        "Writes per second, 100 callers",
    )
    rows = [
        (
            *(label(name), amount(each.p50), amount(each.p99), f"{each.ratio or 1:.2f}", amount(reads[name].p50)),
            amount(many[name].a_second) if name in many else "",
        )
        for name, each in writes.items()
    ]
    return table(header, rows)


def failover_table(figures):
    lost = by_contender(figures, LOST)
    rows = [
        (label(name), amount(wait.p50), f"{lost[name].p50:,.0f} of {lost[name].bare_p50:,.0f}")
        for name, wait in by_contender(figures, WAIT).items()
    ]
    return table(("", "Longest wait, ms", "Acknowledged calls lost"), rows)


def nodes_table(figures):
    unique = {each.name: each for each in figures}
    return table(
        ("", "p50, µs", "p99, µs"), [(label(name), amount(f.p50), amount(f.p99)) for name, f in unique.items()]
    )


def guarantees_list():
    return "\n".join(f"* **{label(name)}** {text}." for name, text in GUARANTEES.items())


def draw_chart(figures, path):
    """Draw each contender's median and 99th percentile of a write, fastest first."""
    writes = sorted(by_contender(figures, WRITE).items(), key=lambda item: -item[1].p50)
    plot = Plot(figsize=(8.5, 1 + 0.3 * len(writes)), layout="constrained")
    axes = plot.subplots()
    for row, (name, each) in enumerate(writes):
        color = OURS if name.startswith(("a replicated", "a pooled")) else OTHERS
        axes.plot([each.p50, each.p99], [row, row], color=color, linewidth=1)
        axes.plot(each.p50, row, "o", color=color, label=None if row else "p50")
        axes.plot(each.p99, row, "|", color=color, markersize=8, label=None if row else "p99")
    axes.set(xscale="log", xlabel="Latency of a write by one caller, µs")
    axes.set_yticks(range(len(writes)), [label(name) for name, _ in writes])
    axes.xaxis.set(major_formatter=FuncFormatter(lambda value, _: f"{value:,.0f}"), minor_formatter=NullFormatter())
    axes.grid(axis="x", which="both", color="#ececec")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="upper right", frameon=False)
    with rc_context({"svg.hashsalt": "rayrdma"}):
        plot.savefig(path, metadata={"Date": None, "Creator": None} if path.suffix == ".svg" else None)


def replace_section(page, name, text):
    """Replace the text between a page's two comments with this name."""
    before, _, after = page.split(marker := f"<!-- generated: {name} -->")
    return f"{before}{marker}\n\n{text}\n\n{marker}{after}"


def write_page(figures, between_nodes, docs=DOCS):
    sections = {"calls": calls_table(figures), "failover": failover_table(figures), "guarantees": guarantees_list()}
    page = (path := docs / "benchmarks.md").read_text("utf-8")
    for name, text in (sections | {"nodes": nodes_table(between_nodes)}).items():
        page = replace_section(page, name, text)
    path.write_text(page, "utf-8")
    draw_chart(figures, docs / "_static" / "benchmarks.svg")


if __name__ == "__main__":
    from rayrdma.benchmarks.compare import compare, show  # needs PySyncObj, which only make compare installs

    if lack := missing():
        sys.exit(f"the rows between nodes need {lack}; run make compare without PAGE=1 for the other rows")
    bench = compare(lambda part, done, total: print(f"compare: {part} ({done + 1} of {total})", file=sys.stderr))
    show(Console(), bench)
    with machines():
        (measured,) = run("-m", "benchmarks.speed", "here")
    write_page(bench.figures, msgspec.convert(measured, list[Figure]))
