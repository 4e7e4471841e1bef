"""The page of the talk's table in a browser: its sentences follow its data, and its labels can be read."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from rayrdma.laboratory.studies.claims.bounds import BoundMeasured
from rayrdma.laboratory.studies.claims.cells import Measurements
from rayrdma.laboratory.studies.claims.delays import measure_delays
from rayrdma.laboratory.studies.claims.live import Kill, Latency
from rayrdma.laboratory.studies.claims.page import render
from rayrdma.laboratory.studies.claims.table import assemble
from tests.laboratory.results.browser import evaluate
from tests.laboratory.results.test_browser import OVERLAPPING

pytestmark = pytest.mark.browser

ROWS = """[...document.querySelectorAll("table.figures")].flatMap((table) => {
  const heads = [...table.tHead.rows[0].cells].map((cell) => cell.textContent);
  return [...table.tBodies[0].rows].filter((row) => row.cells.length > 1)
    .map((row) => Object.fromEntries([...row.cells].map((cell, column) => [heads[column], cell.textContent])));
})"""


def page_of(**measured):
    return render(replace(assemble(Measurements(), "sim", 0, 200, 1.0), **measured))


def test_each_row_has_its_own_sizes_and_counts(tmp_path):
    split = BoundMeasured(
        "mm-robust-paxos", "past", 10, 10, 0, 0, 4, "violated", 20, 20, {"violated": 20}, 20, "why", 0, [], True
    )
    page = page_of(bounds=[split, replace(split, disagreements=15)], delays=list(measure_delays()))
    (only, some, *delays), prose = evaluate(
        page,
        f"[{ROWS}, [...document.querySelectorAll('p')].map((each) => each.textContent).join()]",
        tmp_path,
        1280,
        800,
    )
    assert (only["schedules"], only["what it shows"]) == ("20", "two decisions in 20 of them; seed 0: why")
    assert "in 15 of them, another check violated in 5 more" in some["what it shows"]
    sizes = {row["protocol"]: (row["n"], row["m"]) for row in delays}
    assert (sizes["pbft"], sizes["disk-paxos"]) == (("4", "0"), ("3", "3"))
    for untrue in "Three processes", "200 seeded", "real processes on Ray":
        assert untrue not in prose


def test_no_labels_of_the_chart_overlap_however_close_a_kill_is_to_the_median(tmp_path):
    latency = Latency("", {}, "", 200, "decided", "", {"2": 200}, [], 2.17e-3, 9e-3, True)
    kill = Kill("", "p0@swap:2", [], {}, 1, None, 4, "decided", "", True)
    ratios = {f"{ratio} times": ratio for ratio in (0.1, 0.7, 1, 1.2, 1.6, 2, 3, 500)}
    page = page_of(
        latencies=[replace(latency, protocol=name) for name in ratios],
        kills=[replace(kill, protocol=name, seconds=ratio * latency.p50) for name, ratio in ratios.items()],
    )
    script = f"""(document.querySelectorAll("details").forEach((each) => (each.open = true)),
      [document.querySelectorAll("figure .kill").length, {OVERLAPPING.replace(".spacetime", "figure")}])"""
    assert evaluate(page, script, tmp_path, 1280, 800) == [len(ratios), []]
