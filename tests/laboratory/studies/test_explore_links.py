"""A search respects lossy and ordered links, gives protocols a clock, and ends a service's run with its clients."""

import json
from pathlib import Path

import pytest

from rayrdma import KeyValueStore, Links, Protocol, ProtocolError, Record, Request, Service, UsageError, Violation
from rayrdma import explore as search
from rayrdma.events import Delivered, Lost, Noted, Sent, WentDown
from rayrdma.laboratory.experiment import replay
from rayrdma.laboratory.faults.plan import Crash, Down, Restart
from rayrdma.laboratory.inputs.reference import reference_to, resolve
from rayrdma.laboratory.simulator.explore.draw import STRATEGIES, draw
from rayrdma.laboratory.simulator.explore.play import read_play
from rayrdma.laboratory.studies.exploration import exploration
from rayrdma.laboratory.studies.exploration.exhaustion import explore_all
from tests.cli.command import Command

LOSSY, ORDERED, BOTH = Links(loss=0.01), Links(ordered=True), Links(loss=0.01, ordered=True)


@pytest.fixture(autouse=True)
def short_shrinking(monkeypatch):
    monkeypatch.setattr(exploration, "SHRINK_TIMEOUT_S", 3)
    monkeypatch.setattr("rayrdma.laboratory.simulator.explore.search.SHORTER_SEARCH_SCHEDULES", 20)


class Number(Record, frozen=True):
    value: int


def nothing_is_wrong(observation):
    for event in observation.trace:
        if isinstance(event, Noted) and event.what == "wrong":
            return Violation("nothing is wrong", event.value)
    return None


class Stream(Protocol):
    """p0 sends three numbers to p1, which relies on their order, and on the arrival of each."""

    name = "stream"
    messages = (Number,)
    problem = (nothing_is_wrong,)
    needs_memories = elects = decides = False
    needs_processes = usual_processes = 2
    allows_gaps = False

    @classmethod
    def tolerates(cls, n, m):
        return super().tolerates(1, m)

    async def propose(self, value):
        process, last = self.process, 0
        if process.id == 0:
            for number in 1, 2, 3:
                process.send(1, Number(number))
            return
        while last < 3:
            _, message = await process.receive(Number)
            if message.value < last or (message.value > last + 1 and not self.allows_gaps):
                process.note("wrong", f"{message.value} after {last}")
            last = message.value


class StreamWithGaps(Stream):
    allows_gaps = True


class Retransmits(Stream):
    async def propose(self, value):
        process = self.process
        if process.id == 1:
            self.settled = True
            while True:
                process.send(0, (await process.receive(Number))[1])
        while not process.has_message(Number):
            process.send(1, Number(0))
            await process.sleep(10)


class Sleeper(Stream):
    async def propose(self, value):
        process = self.process
        for duration in 0.001, 0.7, 3, 40.5:
            before = process.now()
            await process.sleep(duration)
            if process.now() - before < duration - 1e-9:
                process.note("wrong", f"a sleep of {duration} took {process.now() - before}")


class Impatient(Stream):
    """p1 relies on a message taking less than 8 delays. No timer moves the time, so only a slow message shows that."""

    async def propose(self, value):
        process = self.process
        if process.id == 0:
            process.send(1, Number(0))
        else:
            await process.receive(Number)
            if 8 <= process.now() <= 12:
                process.note("wrong", "late")


class Primary(Service):
    """Whoever Omega names serves from its own store. That is correct only with one server."""

    name = "primary"
    needs_memories = False

    async def serve(self):
        store = KeyValueStore()
        with self.process.nursery() as tasks:
            tasks.start(self.tick())
            while True:
                _, request = await self.process.receive(Request)
                if self.process.leader() == self.process.id:
                    self.reply(request, store.apply(request))
                else:
                    self.redirect(request, self.process.leader())

    async def tick(self):
        while True:
            await self.process.sleep(50)


class RecoveringPrimary(Primary):
    recovers = True


def test_ordered_links_hide_only_the_bugs_of_reordering():
    assert search(StreamWithGaps, 100).verdict == "violated"
    for protocol, links in (Stream, ORDERED), (StreamWithGaps, BOTH):
        assert search(protocol, 100, links=links).verdict == "done"


def test_a_finding_with_a_loss_is_shrunk_and_replays(tmp_path):
    (found,) = search(Stream, 200, links=BOTH, storage=tmp_path).found
    assert (found.what, found.events, found.play) == (["nothing is wrong: 2 after 0"], 1, None)
    file = Path(found.result.folder) / "replay.json"
    assert json.loads(file.read_text())["choices"][0]["lost"] == [[0, 1, "Number", 0]]
    assert replay(file).reason == found.result.reason
    assert "a play has no links" in (file.parent / "diagram.html").read_text()


@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize("protocol", ["paxos", "aligned-paxos", "replicated-log", RecoveringPrimary])
def test_no_ordering_of_events_reorders_a_pair(protocol, strategy):
    protocol, losses = resolve(protocol) if isinstance(protocol, str) else protocol, 0
    for seed in range(20):
        in_flight = {}
        trace = draw(protocol, seed, strategy, events=200, links=BOTH).run().observation.trace
        for previous, event in zip((None, *trace), trace, strict=False):
            if isinstance(event, Sent):
                in_flight.setdefault((event.process, event.to), []).append(event.message)
            elif isinstance(event, Delivered):
                assert in_flight[event.sender, event.process].pop(0) == event.message
            elif isinstance(event, Lost):
                losses += 1
                assert in_flight[event.process, event.to].pop(-isinstance(previous, Sent)) == event.message
    assert losses


def test_a_wait_for_a_lost_message_is_reported_but_is_no_violation():
    found = search(StreamWithGaps, 100, links=BOTH)
    assert (found.verdict, found.ended) == ("done", 100)
    assert [line.partition(";")[0] for line in found.skipped] == ["termination after a lost message"]


def test_retransmissions_succeed_even_at_a_high_loss():
    found = search(Retransmits, 50, links=Links(loss=0.99))
    assert (found.verdict, found.ended, found.skipped) == ("done", 50, [])


def test_a_run_without_a_loss_must_still_terminate():
    class Deaf(Stream):
        async def propose(self, value):
            await self.process.receive(Number)

    assert search(Deaf, 20, links=LOSSY).wrong[0].startswith("termination")


def test_the_timing_of_links_is_reported_as_skipped():
    (line,) = search(Stream, 20, links=Links(latency=30, cpu=1, ordered=True)).skipped
    assert line.endswith("a search chooses every delay itself")
    with pytest.raises(UsageError, match=r"pass rayrdma\.Links"):
        search(Stream, 20, links="ordered")


def test_the_command_takes_links(capsys):
    rayrdma = Command(capsys)
    arguments = "explore", reference_to(Stream), "--budget", "30", "--jobs", "1", "--links", "ordered"
    assert rayrdma(*arguments).code == 0
    assert rayrdma(*arguments, "--strategy", "exhaustive").code == 64


def test_the_clock_agrees_with_sleeps():
    assert search(Sleeper, 100).verdict == "done"


def test_a_finding_that_depends_on_the_clock_replays_and_has_no_play(tmp_path):
    (found,) = search(Impatient, 100, faults=[], storage=tmp_path).found
    assert (found.what, found.play) == (["nothing is wrong: late"], None)
    assert replay(Path(found.result.folder) / "replay.json").verdict == "violated"


def test_an_error_after_now_is_not_confused_with_the_refusal_of_now():
    class Divides(Stream):
        async def propose(self, value):
            self.process.note("rate", 1 / self.process.now())

    (found,) = search(Divides, 5).found
    assert ("ZeroDivisionError" in found.what[0], found.play) == (True, None)


def test_plays_and_the_exhaustive_search_refuse_now():
    with pytest.raises(ProtocolError, match=r"calls now\(\)"):
        read_play(f'protocol {reference_to(Sleeper)}\ninputs ["a", "b"]\nand so on').run()
    with pytest.raises(ProtocolError, match=r"calls now\(\)"):
        explore_all(Sleeper)


def test_the_run_of_a_service_ends_with_its_clients():
    found = search(Primary, 30, processes=1)
    assert (found.verdict, found.ended) == ("done", 30)
    assert found.events < 30 * 200
    with pytest.raises(UsageError, match="never ends"):
        explore_all(Primary)


def test_a_bug_of_a_service_is_found_and_has_a_play(monkeypatch):
    monkeypatch.setattr(exploration, "SHRINK_TIMEOUT_S", 0.2)
    (found,) = search(Primary, 200).found
    assert found.what[0].startswith("linearizability")
    assert read_play(found.play).run().wrong[0].check == "linearizability"


def test_only_servers_fail_or_lead_and_only_on_links_are_they_down():
    downtimes = 0
    for seed in range(150):
        drawn = draw(RecoveringPrimary, seed, "swarm", links=LOSSY)
        scenario = drawn.case.scenario
        failing = [fault.process for fault in scenario.faults if isinstance(fault, Crash | Restart | Down)]
        leading = [output.leader for output in (drawn.by.leaderships() if drawn.by else drawn.case.leaderships)]
        assert max((0, *failing, *leading)) < scenario.n - Primary.clients
        if any(isinstance(fault, Down) for fault in scenario.faults):
            downtimes += any(isinstance(event, WentDown) for event in drawn.run().observation.trace)
        assert not any(isinstance(each, Down) for each in draw(RecoveringPrimary, seed, "swarm").case.scenario.faults)
    assert downtimes
