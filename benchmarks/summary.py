"""Derives the README's tables and the page's chart from the page's tables."""

import re

from matplotlib import rc_context
from matplotlib.figure import Figure as Plot
from matplotlib.ticker import FuncFormatter, NullFormatter

from benchmarks import failovers
from benchmarks.tables import LONGEST, number, rows_of, table

FAILOVER_ROWS = "empty", "20k", "500k", "busy-20k"
MEDIAN_RATIO = "Median ÷ plain actor's"
OURS, OTHERS = "#1f6fb2", "#8a8f98"


def by_label(text):
    return {row[""]: row for row in rows_of(text)}


def readme_sections(sections):
    """Return the README's tables, given the page's."""
    kills = by_label(sections["failovers"])
    chosen_kills = [kills[failovers.ROWS[name].label] for name in FAILOVER_ROWS]
    writes, steps = by_label(sections["calls"]), by_label(sections["steps"])
    medians = {
        "A direct write": writes["Replicated actor, directly"],
        "A direct write that is synced to disk": writes["Replicated actor on disk, directly"],
        "A write by `.remote()`": writes["Replicated actor, by .remote()"],
        "Awaiting a task, with its result synced to disk (a plain actor stores nothing)": steps[
            "Replicated actor on disk"
        ],
    }
    return {
        "failovers": table(
            ("The first write after a kill", "Mean, ms", LONGEST),
            [(row[""], row["Mean, ms"], row[LONGEST]) for row in chosen_kills],
        ),
        "headlines": table(
            ("", "Median time ÷ a plain Ray actor's"), [(name, row[MEDIAN_RATIO]) for name, row in medians.items()]
        ),
    }


def draw_chart(calls, path):
    """Draw each system's quartiles and 99th percentile of a write, fastest first."""
    writes = {
        name: [*map(number, re.findall(r"[\d,.]+", row["Write, µs"])), number(row["p99, µs"])]
        for name, row in by_label(calls).items()
    }
    names = sorted(writes, key=writes.get, reverse=True)
    plot = Plot(figsize=(8.5, 1 + 0.3 * len(writes)), layout="constrained")
    axes = plot.subplots()
    for row, name in enumerate(names):
        median, low, high, p99 = writes[name]
        color = OURS if name.startswith(("Replicated", "Pooled")) else OTHERS
        axes.plot([median, p99], [row, row], color=color, linewidth=1)
        axes.plot(
            [low, high],
            [row, row],
            color=color,
            linewidth=7,
            alpha=0.35,
            label=None if row else "quartiles",
            solid_capstyle="butt",
        )
        axes.plot(median, row, "o", color=color, markersize=5, label=None if row else "median")
        axes.plot(p99, row, "|", color=color, markersize=8, label=None if row else "p99")
    axes.set(xscale="log", xlabel="Latency of a write by one caller, µs")
    axes.set_yticks(range(len(names)), names)
    axes.xaxis.set(major_formatter=FuncFormatter(lambda value, _: f"{value:,.0f}"), minor_formatter=NullFormatter())
    axes.grid(axis="x", which="both", color="#ececec")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="upper right", frameon=False)
    with rc_context({"svg.hashsalt": "rayrdma"}):
        plot.savefig(path, metadata={"Date": None, "Creator": None} if path.suffix == ".svg" else None)
