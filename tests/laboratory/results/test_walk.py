"""A diagram is walked: each step shows what the simulator had then, and whatever is offered is a play that runs."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec
import pytest

from rayrdma import Experiment, RunConfig, ScalingConfig
from rayrdma.laboratory.experiment import replay
from rayrdma.laboratory.faults.parsing import parse_crashes, parse_partitions, parse_pauses
from rayrdma.laboratory.inputs.reference import parse_byzantine
from rayrdma.laboratory.results.diagram import page
from rayrdma.laboratory.results.diagram.walk import steps
from rayrdma.laboratory.results.diagram.walk.state_table import SECTIONS
from rayrdma.laboratory.results.diagram.walk.steps import Offer, Walk
from rayrdma.laboratory.results.finding import record_finding
from rayrdma.laboratory.results.result import Result
from rayrdma.laboratory.simulator.explore.hunt import Finding
from rayrdma.laboratory.simulator.explore.play import read_play
from rayrdma.model.permissions import everyone
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.trace import Event
from tests.laboratory.results.test_diagram import live_log, take_over
from tests.protocols.raft import Raft


class Count(Record, frozen=True):
    number: int


class Alike(Protocol):
    """Has several messages and timers with the same line under way, and the timer that is set last is due first."""

    name = "alike"
    messages = (Count,)
    needs_memories = elects = decides = False
    usual_processes = 2

    async def propose(self, value: Value) -> None:
        print("it begins")
        self.heard: list[int] = []
        with self.process.nursery() as nursery:
            for number in range(3):
                nursery.start(self.tick(number))
                self.process.send(1 - self.process.id, Count(number))
            while len(self.heard) < 3:
                self.heard.append((await self.process.receive(Count))[1].number)
            await nursery.first(3)
        self.settled = True

    async def tick(self, number: int) -> None:
        await self.process.sleep(9 - 2 * number)
        self.process.note("tick", number)


def on_page(text: str) -> Walk:
    (data,) = re.findall(r'<script type="application/json" id="walk-data">(.*?)</script>', text)
    return msgspec.json.decode(data, type=Walk)


def of_result(result: Result | None) -> Walk:
    assert result is not None
    assert result.diagram is not None
    return on_page(Path(result.diagram).read_text(encoding="utf-8"))


def walked(folder: Path, protocol: Any, faults: Sequence[Any] = (), inputs: Any = None, **config: Any) -> Walk:
    scaling, run = config.pop("scaling", None), RunConfig(storage=folder, trace=True, **config)
    return of_result(Experiment(protocol, inputs, scaling=scaling, run=run, faults=faults).run())


def known(walk: Walk, step: int, party: str, section: str = "") -> dict[str, str]:
    values = {walk.rows[row]: value for each in walk.steps[: step + 1] for row, value in each.changes}
    return {row[2]: value for row, value in values.items() if row[:2] == (party, SECTIONS.index(section)) and value}


def offered(walk: Walk, step: int, chosen: Sequence[Offer] = ()) -> dict[str, Offer]:
    """By their lines, as the page numbers them."""
    count, found, ended = Counter[str](), {}, {offer.ends for offer in chosen}
    for offer in walk.offers:
        there = any(first <= step <= last for first, last in offer.spans)
        if there and ended.isdisjoint(offer.needs) and all(offer is not other for other in chosen):
            count[offer.line] += 1
            found[offer.line + f" ({count[offer.line]})" * (count[offer.line] > 1)] = offer
    return found


def play(walk: Walk, step: int, *more: str) -> str:
    return "\n".join((*walk.headers, *walk.lines[: walk.steps[step].lines], *more))


def trace_of(text: str) -> Sequence[Event]:
    observation = read_play(text).run().observation
    assert observation is not None
    assert observation.trace is not None
    return observation.trace


def timeless(events: Sequence[Any]) -> list[Any]:
    return [(type(event), *msgspec.structs.astuple(event)[1:]) for event in events]


def does_what_it_says(line: str, offer: Offer, events: Sequence[Any]) -> bool:
    first = timeless(events[:1])
    name, numbers = first[0][0].__name__ if first else "", tuple(map(int, re.findall(r"\b[pm](\d+)\b", line)))
    if re.match(r"p\d+ -> p", line):
        kind = type(events[0].message).__name__
        told = kind != "Count" or offer.detail == f"Count({events[0].message.number})"
        return (name, events[0].sender, events[0].process) == ("Delivered", *numbers) and kind in line and told
    if re.match(r"p\d+ -> m", line):
        return (name, *first[0][1:3]) == ("TookEffect", *numbers) and events[0].region in line
    if re.match(r"m\d+ -> p", line):
        return (name, *first[0][1:3]) == ("Responded", *reversed(numbers))
    if line.startswith("omega names"):
        return (name, *first[0][1:]) == ("LeaderChanged", *reversed(numbers))
    if line.endswith("crashes"):
        return (name, events[0].what[0], events[0].number) == ("Crashed", line[0], *numbers)
    if line.endswith("restarts"):
        return (name, events[0].process) == ("Restarted", *numbers)
    # Who wakes need not do anything, nor need an accurate Omega say anything new.
    return (
        name in ("", "LeaderChanged") if line == "omega is accurate" else not events or (events[0].process,) == numbers
    )


RUNS: dict[str, tuple[Any, Sequence[Any], dict[str, Any]]] = {
    "a crash within a step": ("protected-memory-paxos", parse_crashes("p0@write:2,m2@5"), {}),
    "dead from the start": ("disk-paxos", parse_crashes("p0@0,m1@0"), {}),
    "an adversary": ("paxos", parse_crashes("p2@7"), {"schedule": "adversary", "seed": 3}),
    "a partition": ("protected-memory-paxos", parse_partitions("p0|p1,p2,m0,m1@0-9"), {}),
    "a liar": ("pbft", parse_byzantine("p0:equivocate"), {}),
    "polling": ("cheap-quorum", (), {"scaling": ScalingConfig(memories=1), "schedule": "jitter"}),
    "timers and a restart": (Raft, parse_crashes("p1@4:restart"), {"schedule": "jitter"}),
    "alike events": (Alike, (), {"schedule": "jitter", "seed": 2}),
    "a graph": ("mm-paxos", (), {}),
}


@pytest.mark.sampled
@pytest.mark.parametrize("what", RUNS)
def test_whatever_is_offered_is_a_play_that_does_what_it_says(what: str, tmp_path: Path) -> None:
    protocol, faults, config = RUNS[what]
    walk, rng = walked(tmp_path, protocol, faults, **config), random.Random(what)
    assert walk.why == ""
    (file,) = tmp_path.glob("*/latest/trace.jsonl")
    last = len(walk.steps) - 1
    whole = trace_of(play(walk, last))
    assert len(whole) == walk.steps[last].end == len(file.read_bytes().splitlines())
    for step in {0, 1, rng.randrange(last), last}:
        end = walk.steps[step].end
        for line, offer in offered(walk, step).items():
            trace = trace_of(play(walk, step, line))
            assert timeless(trace[:end]) == timeless(whole[:end])
            assert does_what_it_says(line, offer, trace[end:]), (step, line)
        chosen: list[tuple[str, Offer]] = []
        while len(chosen) < 12 and (left := offered(walk, step, [offer for _, offer in chosen])):
            chosen.append(rng.choice([each for each in left.items() if "restarts" not in each[0]]))
        assert timeless(trace_of(play(walk, step, *(line for line, _ in chosen)))[:end]) == timeless(whole[:end])


def test_all_that_can_happen_is_offered(tmp_path: Path) -> None:
    walk = walked(tmp_path, "protected-memory-paxos", scaling=ScalingConfig(2, 2))
    assert {line: offer.detail for line, offer in offered(walk, 1).items()} == {
        "p0 -> m1: write slots": "write slots[0]: Slot(1, 1, 'v0')",
        "m0 -> p0: write slots": "ack",
        **dict.fromkeys(("p0 crashes", "p1 crashes", "m0 crashes", "m1 crashes"), ""),
        **dict.fromkeys(("omega names p1 to p0", "omega names p1 to p1", "omega is accurate"), ""),
    }


def test_each_step_has_what_the_parties_knew_then(tmp_path: Path) -> None:
    walk = walked(tmp_path, "protected-memory-paxos", parse_crashes("p0@write:2"))
    step = {each.told[0]: number for number, each in reversed(list(enumerate(walk.steps)))}
    taken = step["m0 gets from p1: permission slots"]
    assert [known(walk, at, "m0", "permissions")["slots"] for at in (taken - 1, taken)] == [
        "p0 may write",
        "p1 may write",
    ]
    assert [known(walk, taken, memory, "registers") for memory in ("m0", "m2")] == [
        {"slots[0]": "Slot(1, 1, 'v0')"},
        {},
    ]
    assert known(walk, 0, "p0") == {"has crashed": "yes"}
    assert known(walk, 0, "p2") == {"leader": "p0", "waits for": "being the leader or a message Decision"}
    read = step["p1 hears from m0: read slots → [Slot(1, 1, 'v0'), Slot(5, 0, -), -]"]
    before, after = (known(walk, at, "p1", "tasks")["attempt"] for at in (read - 1, read))
    assert "value='v1', writing=False" in before
    assert "value='v0'" in after
    assert [known(walk, at, "p1", "fields")["highest_seen"] for at in (0, read)] == ["1", "5"]
    assert known(walk, len(walk.steps), "p1")["decided"] == "'v0'"


def test_a_play_that_was_made_is_walked_again_and_so_is_its_replay(tmp_path: Path) -> None:
    walk = walked(tmp_path, "protected-memory-paxos", parse_crashes("m2@0"), ['</script> # "a"', "b  \u2028\xa0", "c"])
    chosen = ["omega names p1 to p1", "p0 crashes"]
    told = read_play(play(walk, 1, *chosen, "and so on"))
    assert told.case.scenario.inputs == ('</script> # "a"', "b  \u2028\xa0", "c")
    result = record_finding(Finding.of(told.case, told.run()), tmp_path)
    again = of_result(result)
    assert (again.why, again.headers[:4], again.lines[:3]) == ("", walk.headers[:4], [walk.lines[0], *chosen])
    assert "p1 -> m0: permission slots" in offered(again, 2), "what a choice set off"
    assert result is not None
    assert of_result(replay(Path(result.folder or "") / "replay.json", tmp_path)) == again


def test_a_protocol_is_not_heard_once_more(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    walk = walked(tmp_path, Alike)
    assert capsys.readouterr().out == "it begins\n" * 2
    heard = [known(walk, step, "p0", "fields")["heard"] for step in range(len(walk.steps))]
    assert list(dict.fromkeys(heard)) == ["[]", "[0]", "[0, 1]", "[0, 1, 2]"]


def test_events_are_offered_as_far_as_a_play_can_tell_the_run(tmp_path: Path) -> None:
    walk = walked(tmp_path, "paxos", parse_pauses("p0@2-9"))
    pause = [step.told[0] for step in walk.steps].index("p0 pauses")
    assert [step.lines is not None for step in walk.steps] == [step < pause for step in range(len(walk.steps))]
    assert walk.why == "No other events are offered here: a play cannot pause a process."
    assert known(walk, pause, "p0")["paused"] == "yes"


class Commented(Alike):
    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region("a # b", 1, everyone(n))]


def local() -> type[Protocol]:
    class Local(Alike):
        pass

    return Local


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("protocol", "config", "why"),
    [
        ("paxos", {"rounds": 2}, "a play can describe only the first round"),
        ("paxos", {"inputs": [b"a", 1.5, "c"]}, "the inputs of a play must be strings or integers"),
        ("paxos", {"scaling": ScalingConfig(41)}, "more than 40 processes and memories"),
        ("disk-paxos", {"register_bytes": 99}, "cannot change the register size"),
        (Commented, {"scaling": ScalingConfig(memories=1)}, "cannot name 'a # b'"),
        (local(), {}, "cannot name the class Local"),
    ],
)
def test_what_no_play_tells_is_walked_and_says_why(protocol: Any, config: Any, why: str, tmp_path: Path) -> None:
    walk = walked(tmp_path, protocol, **config)
    assert why in walk.why
    assert (list(walk.offers), {step.lines for step in walk.steps}) == ([], {None})
    assert any(known(walk, len(walk.steps), party, "last received") for party in walk.parties)


def test_of_a_live_run_nothing_is_made_up() -> None:
    walk = on_page(page(live_log(take_over())))
    assert "this run was on Ray" in walk.why
    assert {party for party, _, _ in walk.rows} == {"p0", "p1", "p2"}
    assert known(walk, len(walk.steps), "p1")["decided"] == "'v1'"
    assert "waits for" not in {name for _, _, name in walk.rows}


class Grows(Alike):
    async def propose(self, value: Value) -> None:
        self.log, self.price = [], Decimal(3)
        self.process.note("log", self.log)
        await self.process.sleep(1)
        self.log.append(value)
        self.process.decide("same")


def test_a_note_is_what_it_was_then_and_a_field_of_any_kind_is_shown(tmp_path: Path) -> None:
    walk = walked(tmp_path, Grows)
    assert "p0 notes log: []" in walk.steps[0].told
    assert known(walk, 0, "p0", "fields")["price"] == "Decimal('3')"


class Long(Protocol):
    """Counts in a register, up to what it is given: three events of a trace for each number."""

    name = "long"
    elects = False

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region("count", 1, everyone(n))]

    async def propose(self, value: Value) -> None:
        for number in range(value):
            await self.process.write(0, "count", 0, number)
        self.process.decide(value)


@pytest.mark.sampled
@pytest.mark.parametrize(("count", "why"), [(400, ""), (1700, "more than 5,000 events")])
def test_a_long_run_is_walked_from_its_start(count: int, why: str, tmp_path: Path) -> None:
    walk = walked(tmp_path, Long, inputs=[count], scaling=ScalingConfig(memories=1))
    assert why in walk.why
    assert 2 * count < len(walk.steps) < 2 * count + 5
    assert len(msgspec.json.encode(walk)) < 1000 * count
    assert known(walk, 0, "m0", "registers") == {}
    assert known(walk, len(walk.steps), "m0", "registers") == {"count[0]": str(count - 1)}
    if not why:
        assert len(trace_of(play(walk, 700))) == walk.steps[700].end, "a play has all that came before"


class Early(Long):
    async def propose(self, value: Value) -> None:
        self.process.decide(value)
        for self.number in range(value):
            await self.process.write(0, "count", 0, self.number)

    goes_on = True


def test_a_run_that_is_too_long_to_rerun_is_inspected_up_to_its_decisions(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(steps, "MAX_RERUN_EVENTS", 100)
    walk = walked(tmp_path, Early, inputs=[50], scaling=ScalingConfig(memories=1))
    assert known(walk, 2, "p0", "fields")["number"] == "1"
    assert offered(walk, 2)
    assert known(walk, len(walk.steps), "p0", "fields") == {}, "they would be out of date"
    assert known(walk, len(walk.steps), "m0", "registers") == {"count[0]": "49"}
    assert (walk.steps[-1].lines, "more than 100 events" in walk.why) == (None, True)
