"""A researcher finds their way through a diagram, in a window of 1280 by 800 pixels."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from rayrdma import Experiment, RunConfig, ScalingConfig, make_topology
from rayrdma.laboratory.faults.parsing import parse_crashes
from rayrdma.laboratory.inputs.reference import parse_byzantine
from rayrdma.laboratory.results.diagram import page
from rayrdma.laboratory.results.finding import record_finding
from rayrdma.laboratory.simulator.explore.hunt import Finding
from rayrdma.laboratory.simulator.explore.play import read_play
from rayrdma.model.trace import Delivered, Noted, Sent
from tests.laboratory.results.browser import browsing
from tests.laboratory.results.relay import FAULTY_HOP, LAST_HOP, SPARE, Relay
from tests.laboratory.results.test_timed_diagram import observed

pytestmark = pytest.mark.browser

REGISTER = f"{Path(__file__).parents[3] / 'examples/register.py'}:SharedRegister"
STALE_READ = """p0 -> p0: Ask; p0 -> p1: Ask; p1 -> p0: Ask; p1 -> p1: Ask; p0 -> p0: Have; p1 -> p0: Have
p0 -> p2: Ask; p0 -> p1: Have; p1 -> p1: Have; p0 -> p0: Ask; p0 -> p0: Have; p0 -> p1: Ask; p1 -> p0: Have
p1 -> p0: Ask; p0 -> p0: Ask; p0 -> p1: Ask; p0 -> p0: Have; p1 -> p0: Have; p0 -> p1: Ask; p0 -> p2: Ask (3)
p1 -> p0: Have; p2 -> p0: Have (2)""".replace("; ", "\n")
"""A schedule that ``explore`` finds for the register without its write-back."""


class Reader:
    """A tab, with what a reader does and sees on a diagram's page."""

    def __init__(self, tab, folder):
        self.tab, self.folder, self.press = tab, folder, tab.press

    def run(self, protocol, processes, faults=(), topology=None):
        scaling, config = ScalingConfig(processes, topology=topology), RunConfig(storage=self.folder, trace=True)
        return self.open(Experiment(protocol, scaling=scaling, run=config, faults=faults).run().diagram)

    def open(self, file):
        self.tab.open(Path(file), 1280, 800)
        return Path(file)

    def each(self, selector, expression="each.textContent"):
        return self.tab.value(f"[...document.querySelectorAll({json.dumps(selector)})].map((each) => {expression})")

    @property
    def present(self):
        return self.each("#present")[0]

    def middle(self, selector):
        box = "(({ x, y, width, height }) => ({ x: x + width / 2, y: y + height / 2 }))(each.getBoundingClientRect())"
        return self.each(selector, box)[0]

    def sees(self, selector):
        """Return whether the middle of an element of the drawing is in the window, and nothing covers it."""
        found = "document.elementFromPoint({x}, {y})?.closest('svg.run') != null"
        return self.tab.value(found.format(**self.middle(selector)))

    def sees_the_axis(self):
        found = "document.elementFromPoint(600, {y})?.closest('svg.axis') != null"
        return self.tab.value(found.format(**self.middle("svg.axis")))

    def tooltip(self, selector):
        self.tab.call("Input.dispatchMouseEvent", type="mouseMoved", **self.middle(selector))
        return self.each("#tip", "each.checkVisibility() && each.textContent")[0]

    def choose(self, id, text):
        self.tab.value(f"""(() => {{
          const list = document.getElementById("{id}");
          list.value = [...list.options].find((option) => option.text.includes({json.dumps(text)})).value;
          list.dispatchEvent(new Event("change"));
        }})()""")

    def enter(self, id, text):
        self.tab.value(f"document.getElementById('{id}').select()")
        self.tab.value(f"document.getElementById('{id}').focus()")
        self.tab.call("Input.insertText", text=text)
        self.press("Enter")
        self.tab.value("document.activeElement.blur()")

    def arrows(self):
        """Return the two parties of each arrow that is not hidden."""
        return self.each(".stroke:has(> g:not(.omitted))", "each.dataset.of.split(' ')")


@pytest.fixture(scope="module")
def tab(tmp_path_factory):
    with browsing(tmp_path_factory.mktemp("browser")) as tab:
        yield tab


@pytest.fixture
def reader(tab, tmp_path):
    return Reader(tab, tmp_path)


@pytest.fixture
def stale_read(reader):
    play = read_play(f'protocol {REGISTER},writes_back=false\ninputs ["v0","v1","v2"]\nmemories 0\n\n{STALE_READ}')
    reader.open(record_finding(Finding.of(play.case, play.run()), reader.folder).diagram)
    return reader


def test_an_early_crash_and_any_other_event_of_a_long_run_can_be_reached(reader):
    reader.run(REGISTER, 10, parse_crashes("p0@3"))
    assert reader.each(".names text")[:3] == ["p0", "crashes", "p1"]
    reader.choose("landmarks", "p0 crashes")
    assert reader.present == "p0 crashes"
    assert reader.sees(".spacetime .crash")
    assert reader.each(".lane", "each.x2.baseVal.value")[0] == reader.each("#cursor", "each.cx.baseVal.value")[0]
    reader.enter("number", "1")
    assert reader.present == "p0 hears from p0: Ask(1, [0, 0], -)"
    reader.enter("find", "p7 notes returns")
    assert reader.each("#found") == ["1 of 4"]
    assert "p7 notes returns" in reader.each("#doing")[0]
    assert reader.sees("#cursor")
    reader.enter("find", "<b>nothing")
    assert reader.each("#found") == ["no match"]


@pytest.mark.parametrize("processes", [10, 30])
def test_the_current_event_and_the_time_axis_stay_in_view(reader, processes):
    reader.run("protected-memory-paxos", processes, parse_crashes("p0@write:2"))
    reader.press("Home")
    for _ in range(min(60, int(reader.each("#last")[0]))):
        reader.press("ArrowRight")
        assert reader.sees("#cursor") or reader.each("#cursor", "each.r.baseVal.value") == [0], reader.present
        assert reader.sees_the_axis(), reader.present
    reader.tab.value("document.querySelector('.spacetime').scrollBy(0, 5000); scrollBy(0, 150)")
    reader.tab.call("Runtime.evaluate", expression="new Promise(requestAnimationFrame)", awaitPromise=True)
    assert reader.sees_the_axis()


def test_the_ring_shows_the_violating_event_and_a_shared_mark_all_of_its_events(stale_read):
    assert stale_read.tooltip("#violation") == "The violation first shows here: p0 notes returns: 'v0'"
    assert "returns 'v0'" in stale_read.each(".spacetime .event")
    at = stale_read.each(".mark", "each.textContent.includes(\"'v1'\") && each.lastChild.dataset.at")
    assert (
        stale_read.tooltip(f'.mark [data-at="{[*filter(None, at)][-1]}"]') == "p0 notes returns: 'v1'\np0 notes read: -"
    )


def test_an_explanation_has_its_lines_and_they_link_to_steps(stale_read):
    assert stale_read.each(".verdict", "each.innerText")[0].split("\n") == [
        'violated: linearizable: key "x": p0 read -> "v0" (time 7 to 9) cannot be linearized step 18, step 22',
        '  states that were possible: "v1", "v2"',
        "  concurrent operations:",
        '    p1 write "v1" (unknown) (from time 0 on) step 0',
        '    p2 write "v2" (unknown) (from time 0 on) step 0',
    ]
    reached = []
    for at in stale_read.each(".verdict a", "each.dataset.event"):
        stale_read.tab.click(f'.verdict a[data-event="{at}"]')
        assert stale_read.sees("#cursor")
        reached.append(stale_read.present.rpartition("here: ")[2])
    assert reached == ["p0 notes read: -", "p0 notes returns: 'v0'", "p1 notes write: 'v1'", "p2 notes write: 'v2'"]


def test_every_decision_of_the_ring_attack_has_a_label(reader):
    attack = parse_byzantine(",".join(f"p{id}:two-neighbourhoods" for id in (0, 1, 5, 6)))
    reader.run("mm-robust-paxos", 10, attack, make_topology("ring", processes=10))
    labels = sorted(text for text in reader.each(".spacetime .event") if text.startswith("decides"))
    assert labels == ["decides 'another'"] * 3 + ["decides 'v0'"] * 3
    assert reader.tooltip("#violation").startswith("The violation first shows here: p7 decides 'v0'")


def test_one_process_can_be_isolated(reader):
    reader.run("pbft", 7)
    everything = reader.arrows()
    reader.tab.click(".name", "p4")
    assert reader.arrows() == [parties for parties in everything if "p4" in parties] != everything
    reader.press("Home")
    for _ in range(10):
        reader.press("ArrowRight")
        assert reader.present.startswith("p4 ")
        assert reader.each("#parties h3")[0] == "p4"
    reader.enter("find", "p1 decides")
    assert reader.each("#found") == ["only in hidden steps"]
    reader.tab.click(".name", "p4")
    assert reader.arrows() == everything


def test_the_causes_of_an_event_are_what_happened_before_it(reader):
    trace = [
        *(Sent(0, 0, 1, "first"), Sent(0, 0, 1, "overtaken"), Sent(0, 1, 0, "aside")),
        *(Delivered(1, 1, 0, "first"), Sent(1, 1, 0, "reply"), Sent(1, 1, 0, "late")),
        *(Delivered(2, 0, 1, "aside"), Delivered(2, 1, 0, "overtaken")),
        *(Delivered(3, 0, 1, "reply"), Noted(3, 0, "wrong", None), Delivered(4, 0, 1, "late")),
    ]
    (reader.folder / "page.html").write_text(page(observed(trace), "violated", "wrong", violation_at=9))
    reader.open(reader.folder / "page.html")
    reader.choose("filter", "causes")
    message = 'each.textContent.split("\'")[1]'
    assert reader.each(".stroke:has(> :not(title, .omitted))", message) == ["first", "aside", "reply"]
    assert reader.each(".stroke:has(.chain)", message) == ["first", "reply"]
    assert reader.each("#chain a") == ["step 6", "step 3", "step 1"]


@pytest.mark.parametrize("sends", [[Sent(0, 0, 1, "old")], []], ids=["cropped", "not recorded"])
def test_an_arrival_whose_send_is_not_drawn_has_no_other_cause(reader, sends):
    drawn = [Noted(1, 1, "unrelated", None), Delivered(2, 1, 0, "old"), Noted(2, 1, "wrong", None)]
    trace = [*sends, *drawn]
    shown = page(observed(trace), "violated", "wrong", violation_at=len(trace) - 1, max_events=len(drawn))
    (reader.folder / "page.html").write_text(shown)
    reader.open(reader.folder / "page.html")
    reader.press("c")
    assert "p1 notes wrong" in reader.present
    assert reader.each("#to-cause", "each.ariaDisabled") == ["true"]


def test_a_cause_leads_through_a_memory(reader):
    reader.run("protected-memory-paxos", 3)
    reader.choose("landmarks", "p2 decides")
    reached = []
    for _ in range(3):
        reader.press("c")
        reached.append(reader.present)
    assert reached == [
        "p0 hears from m1: write slots[0] → ack",
        "m1 gets from p0: write slots[0] → ack",
        "The start of the diagram.",
    ]
    assert reader.each("#to-cause", "each.ariaDisabled") == ["true"]


def test_among_50_000_events_a_crash_is_found_and_a_violation_leads_back_to_its_cause(reader):
    file = reader.run(Relay, 30, parse_crashes(f"p{SPARE}@9"))
    assert len((file.parent / "trace.jsonl").read_bytes().splitlines()) > 50_000
    assert file.stat().st_size < 15e6
    assert len(reader.arrows()) < 4000, "only those in view are drawn"
    assert reader.sees("#violation")

    reader.choose("landmarks", "crashes")
    assert reader.present == f"p{SPARE} crashes"
    assert reader.sees(".spacetime .crash")

    reader.tab.click("#to-violation")
    reader.choose("filter", "causes")
    for hops in range(LAST_HOP - 1, FAULTY_HOP - 1, -1):
        reader.press("c")
        assert re.fullmatch(rf"p\d+ hears from p\d+: Token\({hops}, \d+\)", reader.present)
        assert reader.sees("#cursor")
    assert reader.each("#doing") == ["p5 hears from p4: Token(34, 100). p5 sends to p6: Token(35, 99)."]
