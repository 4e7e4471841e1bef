"""Turns the figures of ``rayrdma compare`` into the tables, the chart and the headlines of the documentation.

``make compare`` runs the same counter on each system, on one otherwise idle node. The systems take turns, in four
rounds of 0.3 s each, so that they see the same noise. Each round of writes follows a warm-up of the same length. Each
caller makes its next call as soon as it has a result. The 100 callers are threads or coroutines of one process.

Where the time of a call goes (``rayrdma bench`` breaks a direct write down further):

* Both followers execute every write. Unless they have cores of their own, the slowest calls are those that wait while a
  follower runs.
* The 100 callers are limited by their own process, which executes one Python thread at a time. That hurts a plain
  actor's 100 threads most, so its awaited row is the fairer baseline for throughput.
* A single ``.remote()`` call takes longer than a direct one, because it passes to the thread that sends the process's
  calls, and back.
* A stored call adds one sync and one listing of the directory, which checks that no other cluster has taken over.
  Concurrent calls share both, but a call that arrives during a sync waits for that one and the next.
* A pooled call also runs under a deadline, and is recorded for rollbacks, on every replica.
* Calls are fastest when the caller and the leader run on different cores, because both spin briefly before they sleep.
  If the kernel puts them on the same core, the leader moves itself, provided that the host is otherwise idle and its
  CPU affinity is unrestricted. Otherwise use ``taskset``.
* In a process that has joined the actor, a call needs no socket if it is a read, or if that process is the leader. The
  two rows for joined processes have a baseline of their own, measured later in the same run.

``make compare`` runs a workflow of 50 steps, each of which adds 1 to the previous result. The caller times the whole
workflow and divides by 50. The systems take turns for ten rounds, after one that warms them up. All storage is in
``/var/tmp``.

* In the first two rows, a step is ``await task.remote()``, which runs in a Ray worker. A plain actor stores nothing. A
  replicated one adds a command, which all three replicas execute, and a sync.
* An awaited ``@rayrdma.step`` runs in the step worker. A blocking one runs in the leader; each gets a ``.remote()``
  call of its own, so that each is synced.
* DBOS runs a step in the workflow's own thread, and stores its result in SQLite.
* Temporal runs a regular activity. It is measured if its CLI, ``temporal``, is on ``PATH``.

For the throughput of calls, a method makes 1,000 calls to a counter in another actor and awaits them with
``asyncio.gather``. Neither actor is stored.

``make compare`` kills each system's leader once, while a caller increments the counter. The total is the counter's
value at the kill, which includes all earlier measurements, except for PySyncObj, which is started anew.

``make compare`` writes NumPy arrays to a buffer of 40 MB, or of one array, and reads the last one, all by
``.remote()``. A plain actor and a stand-alone one without storage take turns. Every write has new contents, and a read
touches each page.

Both systems copy an argument once, into shared memory. Ray reuses the pages of its object store, whereas a blob is
hashed and then written to a new file. The time of ``ray.put`` is not counted, so a plain actor's write by ``ObjectRef``
copies nothing. Its read of 100 MB varies by more than a factor of ten, so do not rely on that ratio.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from matplotlib import rc_context
from matplotlib.figure import Figure as Plot
from matplotlib.ticker import FuncFormatter, NullFormatter

from benchmarks.tables import amount, label, spread, table
from rayrdma.laboratory.bench.calls import GUARANTEES
from rayrdma.laboratory.bench.figures import Figure

WRITE, READ, THROUGHPUT = "a call, 1 caller", "a read, 1 caller", "a call, 100 callers"
WAIT, LOST = "longest wait at a kill -9", "answered calls lost by kill -9"
ARRAYS = "a replicated actor and an array of "
OURS, OTHERS = "#1f6fb2", "#8a8f98"

Figures = Sequence[Figure]


def by_contender(figures: Figures, group: str) -> dict[str, Figure]:
    """Return the figures whose names start with ``group``, by what follows the colon."""
    return {each.name.partition(": ")[2]: each for each in figures if each.name.startswith(group)}


def calls_table(figures: Figures) -> str:
    reads = by_contender(figures, READ)
    rates = {name: each.a_second for name, each in by_contender(figures, THROUGHPUT).items()}
    header = "", "Write, µs", "p99, µs", "Median ÷ plain actor's", "Read, µs", "Writes per second, 100 callers"
    rows = [
        (label(name), spread(each), each.p99, each.ratio or 1, spread(reads[name]), rates.get(name, ""))
        for name, each in by_contender(figures, WRITE).items()
    ]
    return table(header, rows)


def failover_table(figures: Figures) -> str:
    lost = by_contender(figures, LOST)
    rows = [
        (label(name), amount(wait.p50), f"{lost[name].p50:,.0f} of {lost[name].bare_p50:,.0f}")
        for name, wait in by_contender(figures, WAIT).items()
    ]
    return table(("", "Longest wait, ms", "Acknowledged calls lost"), rows)


def group_table(figures: Figures, group: str, column: str) -> str:
    """Return a row for each contender of a group. The first is the baseline."""
    rows = [(label(name), spread(each), each.ratio or 1) for name, each in by_contender(figures, group).items()]
    return table(("", column, "Ratio"), rows)


def paired_table(figures: Figures, prefix: str, unit: str) -> str:
    """Return a row for each figure with this prefix that has a plain actor as its baseline."""
    rows = []
    for each in figures:
        if each.name.startswith(prefix) and each.ratio:
            name = each.name.removeprefix(prefix).removesuffix(" to who waits: a replicated one")
            rows.append((label(name), spread(each), each.bare_p50, each.ratio))
    return table(("", f"Time, {unit}", f"Plain actor's median, {unit}", "Ratio"), rows)


def sections(figures: Figures) -> dict[str, str]:
    """Return the comparison's parts of the benchmarks page, by name."""
    return {
        "calls": calls_table(figures),
        "guarantees": "\n".join(f"* **{label(name)}** {text}." for name, text in GUARANTEES.items()),
        "waits": paired_table(figures, "from ", "µs"),
        "steps": group_table(figures, "an awaited step", "Step, ms"),
        "workflows": group_table(figures, "steps a second", "Steps per second"),
        "awaited": group_table(figures, "awaited calls", "Awaited calls per second"),
        "kills": failover_table(figures),
        "starts": group_table(figures, "to start", "Start, ms"),
        "arrays": paired_table(figures, ARRAYS, "ms"),
    }


def headlines(figures: Figures) -> str:
    """Return the README's table."""
    writes = by_contender(figures, WRITE)
    ratios = {
        "A direct write": writes["a replicated actor, directly"],
        "A direct write that is synced to disk": writes["a replicated actor on disk, directly"],
        "A write by `.remote()`": writes["a replicated actor, by .remote()"],
        "A write of a 10 MB array": by_contender(figures, f"{ARRAYS}10 MB")["a write"],
        "Awaiting a task, with its result synced to disk (a plain actor stores nothing)": by_contender(
            figures, "an awaited step"
        )["a replicated actor on disk"],
    }
    return table(("", "Median time ÷ a plain Ray actor's"), ((name, each.ratio) for name, each in ratios.items()))


def draw_chart(figures: Figures, path: Path) -> None:
    """Draw each contender's quartiles and 99th percentile of a write, fastest first."""
    writes = sorted(by_contender(figures, WRITE).items(), key=lambda item: -item[1].p50)
    plot = Plot(figsize=(8.5, 1 + 0.3 * len(writes)), layout="constrained")
    axes = plot.subplots()
    for row, (name, each) in enumerate(writes):
        color = OURS if name.startswith(("a replicated", "a pooled")) else OTHERS
        axes.plot([each.p50, each.p99], [row, row], color=color, linewidth=1)
        axes.plot(
            [each.p25, each.p75],
            [row, row],
            color=color,
            linewidth=7,
            alpha=0.35,
            label=None if row else "quartiles",
            solid_capstyle="butt",
        )
        axes.plot(each.p50, row, "o", color=color, markersize=5, label=None if row else "median")
        axes.plot(each.p99, row, "|", color=color, markersize=8, label=None if row else "p99")
    axes.set(xscale="log", xlabel="Latency of a write by one caller, µs")
    axes.set_yticks(range(len(writes)), [label(name) for name, _ in writes])
    axes.xaxis.set(major_formatter=FuncFormatter(lambda value, _: f"{value:,.0f}"), minor_formatter=NullFormatter())
    axes.grid(axis="x", which="both", color="#ececec")
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="upper right", frameon=False)
    with rc_context({"svg.hashsalt": "rayrdma"}):
        plot.savefig(path, metadata={"Date": None, "Creator": None} if path.suffix == ".svg" else None)
