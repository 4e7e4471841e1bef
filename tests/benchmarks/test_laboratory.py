"""Every system finishes every workload of the laboratory's benchmark, and the tables have a place in the manual."""

import shutil

import pytest

from benchmarks import page
from benchmarks.laboratory import __main__ as benchmark
from benchmarks.laboratory import on_asyncio, on_rayrdma, on_simpy
from benchmarks.laboratory.workloads import DEGREE, Workload

SMALLEST = [Workload(each.name, DEGREE + 1 if each.name == "flood" else 2, 3) for each in benchmark.SIMULATED]


@pytest.mark.parametrize("workload", SMALLEST, ids=lambda workload: workload.name)
def test_a_workload_ends_without_ray(workload):
    on_rayrdma.simulate(workload)  # this also checks the count of messages and operations
    on_simpy.simulate(workload)
    assert len(on_asyncio.time_runs(workload, 2)) == 2


@pytest.mark.live
@pytest.mark.sampled
@pytest.mark.usefixtures("on_ray")
@pytest.mark.parametrize("workload", SMALLEST, ids=lambda workload: workload.name)
def test_a_live_row_has_all_its_figures(workload):
    _, *figures = benchmark.live_row(workload, runs=1)
    assert [figure > 0 for figure in figures] == [True] * 3


def test_a_run_replaces_its_section_and_nothing_else(tmp_path):
    original, copy = page.ROOT / benchmark.PAGE, tmp_path / benchmark.PAGE
    copy.parent.mkdir(parents=True)
    shutil.copy(original, copy)
    benchmark.write_page(tmp_path, "abc123", ["| first |", "| second |"])
    written = copy.read_text("utf-8")
    (section,) = page.SECTION.finditer(written)
    assert "commit abc123" in section[3]
    assert "| first |\n\n| second |" in section[3]
    assert page.SECTION.sub("", written) == page.SECTION.sub("", original.read_text("utf-8"))
