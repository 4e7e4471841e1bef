"""The figures of metrics and samples show the runs' numbers, and none is drawn that says nothing."""

from pathlib import Path

import matplotlib
import pandas
import pytest
from matplotlib.text import Text

from rayrdma import KeyValueStore, Request, Service, Sweep
from rayrdma.laboratory.studies.sweep import page
from rayrdma.laboratory.studies.sweep.canvas import PRINT_STYLE
from rayrdma.laboratory.studies.sweep.page import draw_figures
from rayrdma.laboratory.studies.sweep.view import View
from tests.laboratory.results.pages import Page
from tests.laboratory.studies.sweep.measured import Awkward, Checked, Fragile, Once, Pinger
from tests.laboratory.studies.sweep.test_figures import curves, row


class Single(Service):
    name = "single"
    needs_memories = elects = False

    async def serve(self):
        store = KeyValueStore()
        while True:
            _, request = await self.process.receive(Request)
            self.reply(request, store.apply(request))


@pytest.fixture
def draw(tmp_path, monkeypatch):
    """Run a sweep, and return its figures by name without writing them."""
    figures = {}

    def keep(view, load):
        with matplotlib.rc_context(PRINT_STYLE):
            figures.update((name, figure) for name, _, figure in draw_figures(view, load))
        return ()

    def run(*protocols, **options):
        figures.clear()
        Sweep(protocols, **{"processes": [2], "jobs": 1} | options).run(tmp_path)
        return figures

    monkeypatch.setattr(page, "draw_figures", keep)
    return run


def caption(figure):
    return " ".join(figure.subfigs[1].texts[0].get_text().split())


def legend(figure):
    return [text.get_text() for text in figure.subfigs[1].legends[0].texts]


@pytest.mark.slow
def test_a_metric_is_drawn_against_the_first_axis_and_runs_of_other_values_are_never_pooled(draw):
    figures = draw(Pinger, vary={"k": [3, 1], "latency": ["20us", 2]}, processes=[2, 3])
    assert [*figures] == [
        *("metric-doubled", "cdf-delay_ms", "timeline-delay_ms", "cdf-value", "timeline-value"),
        *("messages", "message-bytes"),
    ]
    figure = figures["metric-doubled"]
    assert [axes.get_title("left") for axes in figure.axes] == ["n = 2", "n = 3"]
    assert legend(figure) == ["latency = 20 µs", "latency = 2 ms"]
    assert curves(figure.axes[0]) == [[(1, 2), (3, 6)]] * 2
    assert (figure.axes[0].get_xlabel(), figure.axes[0].get_ylabel()) == ("k", "Doubled")
    assert curves(figures["messages"].axes[1])[0] == [(1, 10), (3, 10)]
    assert figures["cdf-delay_ms"].axes[-1].get_xlabel() == "Delay (ms), log scale"
    assert all("The links' costs are a model" in caption(figure) for figure in figures.values())


@pytest.mark.slow
def test_each_protocol_has_a_curve_and_the_caption_counts_the_runs_that_are_left_out(draw):
    figure = draw(Pinger, Checked, vary={"k": [1, 2, 3]})["metric-doubled"]
    assert legend(figure) == ["pinger", "checked"]
    assert curves(figure.axes[0]) == [[(1, 2), (2, 4), (3, 6)], [(1, 2), (3, 6)]]
    assert "Runs left out: 1 violated (checked)" in caption(figure)
    assert "model" not in caption(figure)


def test_each_figure_and_the_page_count_the_runs_without_a_value(draw, tmp_path):
    figures = draw(Once, vary={"k": [1, 2]}, links="loss=0.5", seeds=4)
    missing = pandas.read_csv(tmp_path / "results.csv").first_value.isna().sum()
    assert 0 < missing < 8
    for name in "metric-first_value", "cdf-value":
        assert f"{missing} of the 8 runs have no value, and are left out." in caption(figures[name])
    assert f"2 (of {4 - missing // 2} run" in "".join(Page((tmp_path / "sweep.html").read_text()).text)


@pytest.mark.parametrize("protocol", ["paxos", Pinger])
def test_the_caption_counts_the_lost_runs(protocol, tmp_path, monkeypatch):
    name, captions = getattr(protocol, "name", protocol), []
    rows = [row("done", n, protocol=name, messages=n) for n in (2, 3)] + [row("lost", 3, seed=1, protocol=name)]

    def keep(view, load):
        captions.extend(caption(each.figure) for each in draw_figures(view, load))
        return ()

    monkeypatch.setattr(page, "draw_figures", keep)
    page.write_report(tmp_path, rows, Sweep([protocol], processes=[2, 3])._grid, lambda row: {})
    assert {"Lost runs, which are left out: 1." in each for each in captions} == {True}


@pytest.mark.slow
def test_a_timeline_marks_the_faults_and_is_drawn_again_from_the_saved_rows(draw):
    for _ in range(2):
        figures = draw(Pinger, crash="p0@15ms-35ms:down", duration=50)
        assert [*figures] == ["timeline-delay_ms", "timeline-value"]  # there is one point, and each value is constant
        (axes,) = figures["timeline-value"].axes
        assert [text.get_text() for text in axes.texts] == ["p0 down"]
        assert [(x, y) for x, y in curves(axes)[0][::2] if y] == [(1, 1000), (11, 1000), (41, 1000)]
        assert "Faults: p0 down from 15 ms to 35 ms." in caption(figures["timeline-value"])


@pytest.mark.slow
def test_a_fault_without_a_time_is_in_the_caption_as_its_option(draw):
    figure = draw(Pinger, processes=[3], crash="p2@send:1", byzantine="p1:silent", vary={"k": [1, 2]})["metric-doubled"]
    assert "Faults: --crash p2@send:1 --byzantine p1:silent." in caption(figure)


@pytest.mark.slow
def test_a_metric_without_any_value_has_no_figure(draw):
    assert "metric-fragile" not in draw(Fragile, vary={"k": [2, 3]})


@pytest.mark.slow
def test_decisions_are_drawn_against_the_axis(draw):
    figures = draw("paxos", processes=[3], vary={"latency": [1, 5]})
    assert [*figures][:2] == ["decided", "time"]
    assert curves(figures["decided"].axes[0]) == [[(1, 1), (5, 1)]]
    assert figures["decided"].axes[0].get_xlabel() == "One-way latency (ms)"


@pytest.mark.parametrize("protocol", ["paxos", Pinger])
@pytest.mark.parametrize("largest", [3, 1000])
def test_exactly_the_logarithmic_axes_say_so(protocol, largest):
    name = getattr(protocol, "name", protocol)
    rows = [row("done", n, protocol=name, delays=n, messages=n, max_messages=n) for n in (2, largest)]
    view = View(rows, Sweep([protocol], processes=[2, largest])._grid, 0)
    figures = {name: figure for name, _, figure in draw_figures(view, lambda row: {})}
    is_log = largest == 1000
    (time,) = figures["time"].axes
    assert ("log scale" in time.get_xlabel(), "log scale" in time.get_ylabel()) == (is_log, is_log)
    texts = [text.get_text() for text in figures["messages"].findobj(Text)]
    assert sum("log scale" in text for text in {*texts}) == is_log * (3 if protocol == "paxos" else 2)


@pytest.mark.parametrize(("fraction", "is_rounded"), [(0.25, False), (0.2, True)])
def test_the_caption_says_if_another_share_has_crashed_than_the_axis_shows(fraction, is_rounded):
    rows = [row("done", 4, protocol="pinger", messages=1), row("done", 4, 1, protocol="pinger", fraction=fraction)]
    view = View(rows, Sweep([Pinger], processes=[4], fractions=[0, fraction])._grid, 0)
    (drawn,) = draw_figures(view, lambda row: {})
    assert ("Crashes are rounded" in caption(drawn.figure)) == is_rounded


def test_a_service_has_its_latency_against_its_throughput(draw):
    figure = draw(Single, processes=[1], vary={"clients": [1, 4]}, links="latency=250us", duration=50.1)
    median, tail = figure["throughput-latency"].axes
    assert (median.get_xlabel(), median.get_ylabel()) == ("Throughput (requests/s)", "Latency (µs)")
    for axes in median, tail:
        (curve,) = curves(axes)
        assert [*curve[0], *curve[1]] == pytest.approx([2000, 500, 8000, 500], rel=0.02)
        assert {text.get_text() for text in axes.texts} == {"1", "4"}


@pytest.mark.slow
def test_any_name_gives_files_and_a_safe_page_and_old_figures_are_removed(tmp_path):
    (tmp_path / "sweep-metric-gone.svg").touch()
    result = Sweep([Awkward], processes=[2], vary={"label": ["$x^$", "<i>"]}, jobs=1).run(tmp_path)
    assert {*map(str, tmp_path.glob("sweep-*"))} == {*result.figures}
    assert sum("sweep-metric-" in name for name in result.figures) == 2 * 8
    assert {"b", "i"}.isdisjoint(Page(Path(result.page).read_text()).tags)
