"""Diagrams as a browser shows them: nothing is cut off, no text lies on another one, pointing shows values."""

from __future__ import annotations

from pathlib import Path

import pytest

from rayrdma import Experiment, RunConfig
from rayrdma.laboratory.results.diagram import page
from rayrdma.laboratory.simulator.explore.play import read_play
from tests.fuzz import Run, run
from tests.laboratory.results.browser import browsing, evaluate
from tests.laboratory.results.test_diagram import HOSTILE, as_live, hostile, live_log, take_over
from tests.laboratory.results.test_quorums import disagreeing
from tests.laboratory.results.test_violation import crowded

pytestmark = pytest.mark.browser

OUTSIDE = """
[...document.querySelectorAll(".spacetime svg")].flatMap((svg) => {
  const frame = svg.getBoundingClientRect();
  return [...svg.querySelectorAll("*")].filter((part) => part.getBBox && part.tagName !== "title").filter((part) => {
    const box = part.getBoundingClientRect();
    return box.left < frame.left - 1 || box.right > frame.right + 1
      || box.top < frame.top - 1 || box.bottom > frame.bottom + 1;
  }).map((part) => `${part.outerHTML.slice(0, 160)} at ${JSON.stringify(part.getBoundingClientRect())}`);
})
"""
OVERLAPPING = """
[...document.querySelectorAll(".spacetime svg")].flatMap((svg) => {
  const texts = [...svg.querySelectorAll("text")].map((text) => [text.textContent, text.getBoundingClientRect()]);
  const overlap = (a, b, from, to) => Math.min(a[to], b[to]) - Math.max(a[from], b[from]);
  return texts.flatMap(([one, a], number) => texts.slice(number + 1).filter(([, b]) =>
    overlap(a, b, "left", "right") > 2 && overlap(a, b, "top", "bottom") > 4
  ).map(([other]) => `${one} | ${other}`));
})
"""


def drawn(of: Run | str) -> str:
    return of if isinstance(of, str) else page(of.observation)


PAGES = {
    "a take-over": take_over,
    "a disagreement": lambda: disagreeing("disk-paxos: a disk is read before it is written"),
    "cheap quorum": lambda: run_protocol("cheap-quorum"),
    "pbft": lambda: run_protocol("pbft"),
    "jitter": lambda: run_protocol("protected-memory-paxos", 3),
    "a live run": lambda: page(live_log(take_over()), "decided", "as it should"),
    "a live trace": lambda: page(as_live(take_over().observation), "violated", "at once", violation_at=0),
    "hostile values": lambda: page(hostile(), "violated", HOSTILE, [HOSTILE]),
}


def run_protocol(name: str, seed: int = 1) -> Run:
    from rayrdma.protocols import PROTOCOLS

    of = PROTOCOLS[name]
    return run(of, of.usual_processes, 3 if of.needs_memories else 0, seed)


@pytest.mark.parametrize("what", PAGES)
def test_all_of_it_is_seen(what: str, tmp_path: Path) -> None:
    parts, outside, overlapping, fits = evaluate(
        drawn(PAGES[what]()),
        f"""[document.querySelectorAll(".spacetime .t").length, {OUTSIDE.strip()}, {OVERLAPPING.strip()},
            document.documentElement.scrollWidth <= innerWidth]""",
        tmp_path,
    )
    assert parts > 0
    assert (outside, overlapping) == ([], [])
    assert fits, "what is wider than the window scrolls within its frame; the page itself never does"


def test_pointing_at_something_shows_its_values(tmp_path: Path) -> None:
    at_first, shown, text, at_last = evaluate(
        drawn(take_over()),
        """(() => {
          const { left, top, width, height } = document.querySelector(".nak").getBoundingClientRect();
          const point = (clientX, clientY) => {
            const pointed = document.elementFromPoint(clientX, clientY);
            pointed.dispatchEvent(new PointerEvent("pointermove", { bubbles: true, clientX, clientY }));
            return getComputedStyle(tip).display;
          };
          return [
            getComputedStyle(tip).display, point(left + width / 2, top + height / 2), tip.textContent, point(2, 2)
          ];
        })()""",
        tmp_path,
    )
    assert (at_first, shown, at_last) == ("none", "block", "none")
    assert text.startswith("p0 → m0: write slots[0]\nvalue: Slot(1, 1, 'v0')\nissued at 0 as its operation 1;")
    assert text.endswith("response: nak")


def test_the_page_opens_at_the_violation_unless_a_fragment_names_a_step(tmp_path: Path) -> None:
    file = tmp_path / "diagram.html"
    file.write_text(page(crowded(), "violated", "too late", violation_at=1501))
    is_seen = """(() => {
      const { left, top, width, height } = document.getElementById("violation").getBoundingClientRect();
      return document.elementFromPoint(left + width / 2, top + height / 2)?.closest("svg.run") != null;
    })()"""
    text = "document.getElementById('{}').textContent".format
    with browsing(tmp_path) as tab:
        for size in (1400, 1000), (360, 600):
            tab.open(file, *size)
            assert tab.value(is_seen)
            assert tab.value(text("present")) == "The violation first shows here: p10 notes round: 750"
        tab.call("Page.navigate", url="about:blank")
        tab.until("Page.loadEventFired")
        tab.call("Page.navigate", url=f"{file.as_uri()}#step=3")
        tab.until("Page.loadEventFired")
        assert tab.value("document.getElementById('number').value") == "3"
        assert not tab.value(is_seen)
        tab.click("#to-violation")
        assert tab.value(is_seen)


def test_a_script_in_a_value_does_not_run(tmp_path: Path) -> None:
    text = page(hostile("<img src=x onerror='document.title=1'><script>document.title=2</script>"))
    found = evaluate(text, "[document.title, document.images.length, document.scripts.length]", tmp_path)
    assert found == ["protected-memory-paxos", 0, 4], "its own script and data, and two of this test"


def test_a_run_is_walked_by_keys_and_a_play_is_made_by_clicks(tmp_path: Path) -> None:
    inputs = ["</script><img src=x> # \"'", "b", "c"]
    result = Experiment("protected-memory-paxos", inputs, run=RunConfig(storage=tmp_path, trace=True)).run()
    assert result.diagram is not None
    texts = "[...document.querySelectorAll('{}')].map((each) => each.textContent)".format
    with browsing(tmp_path) as tab:
        tab.open(Path(result.diagram), 360, 700)
        assert tab.value(texts(".future")) == [], "at first all of it is seen"
        tab.press("Home", "ArrowRight", "ArrowRight", "ArrowLeft")
        assert tab.value(texts("#present")) == ["m0 gets from p0: write slots[0] → ack"]
        assert tab.value(texts("#parties .changed > *")) == ["slots[0]", f"Slot(1, 1, {inputs[0]!r})"]
        assert tab.value("document.querySelector('.spacetime .decision').closest('.future') !== null")
        for line in ("omega names p1 to p1", "p0 crashes", "m2 crashes"):
            tab.click("#offers button", line)
        assert not [line for line in tab.value(texts("#offers span")) if "-> p0" in line or "m2" in line]
        tab.click("#undo")
        assert tab.value("[document.images.length, document.documentElement.scrollWidth]") == [0, 360]
        tab.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
        tab.click("#save")
        tab.until("Page.downloadProgress", state="completed")
    saved = (tmp_path / "play.txt").read_text()
    assert saved.endswith("\np0 -> m0: write slots\n# chosen:\nomega names p1 to p1\np0 crashes\nand so on\n")
    played = read_play(saved).run().observation
    assert played is not None
    assert [(decided.process, decided.value) for decided in played.decisions] == [(1, inputs[0]), (2, inputs[0])]
