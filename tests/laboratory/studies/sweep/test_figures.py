"""The figures show the rows' numbers, and say how they were measured."""

from pathlib import Path
from xml.etree import ElementTree

import matplotlib
import pytest
from scipy.stats import binomtest

from rayrdma import Sweep
from rayrdma.laboratory.studies.sweep.canvas import PRINT_STYLE
from rayrdma.laboratory.studies.sweep.curves import deciding_shares, measured_rows, wilson_interval
from rayrdma.laboratory.studies.sweep.drawing import Artist
from rayrdma.laboratory.studies.sweep.page import _series_table, write_report
from rayrdma.laboratory.studies.sweep.pools import Countdown
from rayrdma.laboratory.studies.sweep.rows import Row
from tests.laboratory.results.pages import Page
from tests.laboratory.studies.sweep.protocols import Formula

SHARED = {"crash": "random", "schedule": "constant", "transport": "auto", "timeout": 1.0, "version": "", "digest": ""}


def row(verdict="decided", n=10, crashed=0, seed=0, **more):
    point = {
        "protocol": "paxos",
        "topology": "no graph",
        "processes": n,
        "fraction": crashed / n,
        "seed": seed,
        "engine": "sim",
    }
    return Row(**point | more, verdict=verdict, crashed=crashed, **SHARED)


def draw(rows):
    with matplotlib.rc_context(PRINT_STYLE):
        return {name: figure for name, _, figure in Artist(rows).figures()}


def curves(axes):
    return [[*map(tuple, line.get_xydata())] for line in axes.lines]


@pytest.mark.parametrize(("decided", "runs"), [(0, 1), (20, 20), (7, 20), (1, 1000)])
def test_the_interval_is_wilsons(decided, runs):
    assert wilson_interval(decided, runs) == pytest.approx(binomtest(decided, runs).proportion_ci(method="wilson"))


def test_failures_count_as_undecided_and_impossible_points_not_at_all():
    verdicts = "decided", "done", "blocked", "error", "timeout", "invalid", "lost"
    (share,) = deciding_shares(measured_rows(row(verdict, seed=seed) for seed, verdict in enumerate(verdicts)))
    assert share.value == 2 / 5


def test_two_fractions_with_the_same_crashes_do_not_narrow_the_interval():
    assert deciding_shares([row(fraction=0.0), row(fraction=0.01)]) == deciding_shares([row()])


def test_the_share_is_drawn_against_the_crashes_with_the_bound():
    rows = [row(tolerated=4), row(crashed=6, tolerated=4), row("blocked", crashed=6, seed=1, tolerated=4)]
    (axes,) = draw(rows)["decided"].axes
    curve, bound, _ = curves(axes)
    assert curve == [(0, 1), (0.6, 0.5)]
    assert {x for x, _ in bound} == {0.4}


def test_only_a_bound_is_a_triangle():
    (axes,) = draw([row(protocol=f"protocol {number}", tolerated=4) for number in range(14)])["decided"].axes
    triangles = [line for line in axes.lines if line.get_marker() in ("^", "v", "<", ">")]
    assert [line.get_xdata()[0] for line in triangles] == [0.4] * 14


def test_with_one_fraction_the_share_is_drawn_against_n():
    (axes,) = draw([row(), row("blocked", n=20)])["decided"].axes
    assert curves(axes) == [[(10, 1), (20, 0)]]


def test_several_protocols_on_several_graphs_get_their_own_panels():
    points = [(name, graph, n) for name in "ab" for graph in "xy" for n in (10, 20)]
    rows = [row(protocol=name, topology=graph, n=n, crashed=crashed) for name, graph, n in points for crashed in (0, 5)]
    figure = draw(rows)["decided"]
    assert [axes.get_title("left") for axes in figure.axes] == ["a\nn = 10", "a\nn = 20", "b\nn = 10", "b\nn = 20"]
    assert [text.get_text() for text in figure.subfigs[1].legends[0].texts] == [*"xyab"]


def test_the_figure_says_which_runs_did_not_end():
    figure = draw([row("blocked"), row("unknown", seed=1), row("violated", seed=2)])["decided"]
    assert "1 unknown, 1 violated" in figure.subfigs[1].texts[0].get_text().replace("\n", " ")


def test_costs_are_the_medians_of_the_runs_that_decided():
    rows = [row(n=n, seed=seed, messages=n + seed**2, max_messages=0) for n in (10, 100) for seed in range(3)]
    figures = draw([*rows, row("blocked", seed=3, messages=10**6)])
    assert [*figures] == ["decided", "messages"]
    assert curves(figures["messages"].axes[1]) == [[(10, 11), (100, 101)]]


@pytest.mark.sampled
@pytest.mark.parametrize(("engine", "said"), [("ray", "live on Ray"), ("sim", "simulator"), ("array", "array engine")])
def test_each_figure_names_its_engine(engine, said):
    figures = draw([row(engine=engine, delays=2, seconds=0.1, messages=3)])
    assert len(figures) == 3
    for figure in figures.values():
        assert said in figure.subfigs[1].texts[0].get_text().replace("\n", " ")


@pytest.mark.slow
@pytest.mark.parametrize("series", [1, 12, 40])
def test_the_files_are_whole_and_the_page_needs_nothing_else(series, tmp_path):
    names = [f"_{Formula.name}", *(f"protocol-{number}" for number in range(1, series))]
    rows = [row(protocol=name, n=n, delays=n, messages=n - 10) for name in names for n in (10, 1000)]
    (tmp_path / "sweep-signatures.pdf").touch()
    grid = Sweep([type("Named", (Formula,), {"name": name}) for name in names], processes=[10, 1000])._grid
    page, files = write_report(tmp_path, rows, grid, lambda row: {})
    assert {*tmp_path.iterdir()} == {page, *files}
    for file in files:
        if file.suffix == ".svg":
            assert len([*ElementTree.parse(file).iter()]) > 100
        else:
            assert file.read_bytes().startswith(b"%PDF")
            assert b"/Type3" not in file.read_bytes()
    found = Page(Path(page).read_text())
    assert (found.tags["svg"], "b" in found.tags) == (3, False)


@pytest.mark.parametrize("excuse", [{"links": "latency=1,loss=0.5"}, {"duration": 1.0}])
def test_neither_lost_messages_nor_a_duration_mark_a_bound_as_broken(excuse):
    def table(**more):
        return _series_table([row("blocked", tolerated=4, **more)], has_other_faults=False)

    assert table(**excuse) == _series_table([row("blocked", tolerated=4)], has_other_faults=True) != table()


def test_progress_has_the_time_left(monkeypatch):
    reports, times = [], iter([0, 1, 30])
    with monkeypatch.context() as patch:
        patch.setattr("rayrdma.laboratory.studies.sweep.pools.time", type("Clock", (), {"monotonic": times.__next__}))
        countdown = Countdown(lambda *report: reports.append(report), "running", 100, 122)
        countdown.advance()
        countdown.advance()
    assert reports == [
        ("running", 100, 122),
        ("running; about 21 s left", 101, 122),
        ("running; about 5 min left", 102, 122),
    ]
