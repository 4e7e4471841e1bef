"""The simulator's clock, links, downtimes, samples and metrics agree with arithmetic."""

import json
import math
from pathlib import Path

import pytest

import rayrdma
from rayrdma import CrashSet, Down, Experiment, Links, Protocol, Record, Region, RunConfig, ScalingConfig, everyone
from rayrdma.laboratory.faults.parsing import parse_crash_sets, parse_partitions, parse_pauses
from rayrdma.laboratory.links import parse_links
from rayrdma.laboratory.simulator import engine, linked_kernel
from rayrdma.laboratory.simulator.kernel import Kernel


class Ping(Record, frozen=True):
    number: int
    padding: bytes = b""


class Timed(Protocol):
    name = "timed"
    messages, problem = (Ping,), ()
    needs_memories = elects = decides = False


class Ticks(Timed):
    sleep, count = 0.1, 100

    async def propose(self, value):
        for _ in range(self.count):
            await self.process.sleep(self.sleep)
        self.process.note("end", self.process.now())


class Stream(Timed):
    """Process 0 sends numbers to the others, which note them."""

    count, gap, padding = 10, 0.0, 0

    async def propose(self, value):
        process = self.process
        for number in range(self.count if process.id == 0 else 0):
            for other in range(1, process.n):
                process.send(other, Ping(number, bytes(self.padding)))
            if self.gap:
                await process.sleep(self.gap)
        process.note("start", process.restarts)
        self.settled = True
        while True:
            process.note("got", (await process.receive(Ping))[1].number)


class Writer(Timed):
    needs_memories = True

    @classmethod
    def regions(cls, n):
        return [Region("r", 1, everyone(n), register_bytes=20_000)]

    async def propose(self, value):
        await self.process.write(0, "r", 0, bytes(9_997))  # 10,000 bytes with its header
        self.process.note("time", self.process.now())
        await self.process.read(0, "r", 0)
        self.process.note("time", self.process.now())


def having(base, **attributes):
    return type(base.__name__, (base,), attributes)


def run(protocol, n=2, faults=(), **settings):
    return Experiment(protocol, scaling=ScalingConfig(n), run=RunConfig(**settings), faults=faults).run()


def arrivals(protocol=Stream, n=2, **links):
    return list(run(protocol, n, links=Links(**links)).samples["got"].times)


@pytest.mark.parametrize(("sleep", "end"), [(0.1, 10), (1.5, 150), (2, 200), (1e-6, 1e-4)])
def test_a_sleep_takes_its_own_time(sleep, end):
    assert list(run(having(Ticks, sleep=sleep), 1).samples["end"].values) == [end]


def test_an_empty_sleep_takes_no_time_but_a_polling_loop_does():
    assert run(having(Ticks, sleep=0, count=3), 1).samples["end"].mean < 1e-5
    assert run(having(Ticks, sleep=0, count=100), 1).samples["end"].mean == pytest.approx(81, abs=0.1)


def test_a_skewed_clock_agrees_with_its_sleeps():
    end = run(Ticks, 1, [rayrdma.ClockSkew(0, 4, 100)]).samples["end"]
    assert (end.times[0], end.values[0]) == (2.5, 10)


@pytest.mark.parametrize("duration", [5, "5ms", "5000us"])
def test_a_duration_ends_a_run_as_done(duration):
    result = run(having(Stream, count=10**9, gap=1), duration=duration, rounds=2)
    assert (result.verdict, result.cause, result.exit_code) == ("done", "duration", 0)
    assert [each.stopped_at for each in result.round_log] == [5, 5]
    assert list(result.samples["got"].times) == [1, 2, 3, 4, 5] * 2


def test_a_duration_hides_neither_a_block_nor_a_limit_nor_a_late_fault():
    crashes = [rayrdma.Crash(process=1), rayrdma.Crash(process=2)]
    assert run("paxos", 3, crashes, duration=500).verdict == "blocked"
    assert run("paxos", 3, duration=500).verdict == "decided"
    assert run("paxos", 3, duration=50, links=Links(latency=100), rounds=2).cause == "cut-off"
    assert run(Ticks, duration=1e305).verdict == "done"
    assert run(Ticks, duration=500, max_events=9).verdict == "unknown"
    assert run(Ticks, 2, [rayrdma.Crash(process=1, at="1s")], duration=5).exit_code == 2


def test_a_transfer_takes_its_size_over_the_bandwidth():
    times = arrivals(having(Stream, count=2, padding=1_000_000), latency=3, bandwidth="8Gbps")
    assert times == pytest.approx([4, 5], abs=1e-4)


def test_the_cpu_handles_one_message_at_a_time():
    assert arrivals(having(Stream, count=2), 3, latency=10, cpu=1) == [12, 13, 14, 15]


def test_a_memory_operation_has_latency_and_bandwidth_but_no_loss_and_no_cpu():
    links = Links(latency="2us", bandwidth=10_000, cpu=50, loss=0.999)
    assert list(run(Writer, 1, links=links).samples["time"].values) == [1.004, 2.008]


def test_the_processes_take_the_sites_in_turn():
    assert arrivals(having(Stream, count=1), 4, latency=[[0.5, 7, 20], [1, 0, 1], [1, 1, 0]]) == [0.5, 7, 20]


def test_loss_and_jitter_have_their_distributions():
    times = arrivals(having(Stream, count=4000), latency=10, jitter=2, loss="25%")
    assert len(times) == pytest.approx(3000, rel=0.04)
    assert 10 <= times[0] < times[-1] <= 12
    assert times[len(times) // 2] == pytest.approx(11, abs=0.1)


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize(("jitter", "schedule"), [(5, "constant"), (0, "jitter")])
def test_only_ordered_links_keep_the_order(ordered, jitter, schedule):
    got = run(Stream, links=Links(jitter=jitter, ordered=ordered, cpu=0.01), schedule=schedule).samples["got"]
    assert (list(got.values) == [*range(10)]) == ordered


def test_a_partition_adds_to_the_latency():
    got = run(having(Stream, count=1), 2, parse_partitions("p0|p1@0-2500us"), links=Links(latency=0.25)).samples["got"]
    assert list(got.times) == [2.75]


@pytest.mark.parametrize("links", [None, Links(cpu=1e-6)])
@pytest.mark.parametrize(("at", "got", "starts"), [(2.5, [0, 1, 6, 7, 8, 9], [0, 1]), (0, [6, 7, 8, 9], [0])])
def test_the_messages_to_a_process_that_is_down_are_lost(at, got, starts, links):
    result = run(having(Stream, gap=1), 2, [Down(1, at, "6500us")], links=links)
    start = result.samples["start"]
    assert list(result.samples["got"].values) == got
    assert [value for process, value in zip(start.processes, start.values, strict=True) if process] == starts
    assert (result.exit_code, bool(result.promises)) == (0, bool(at))


@pytest.mark.parametrize(
    ("fault", "links", "times"),
    [
        (rayrdma.Crash(process=0, at=2.5), Links(latency=10, cpu=1), [12, 13]),
        (rayrdma.Crash(process=0, at=2.5), Links(latency=10, bandwidth=9), pytest.approx([11, 12], abs=0.5)),
        (rayrdma.Pause(1, 0.5, 50), Links(latency=10, cpu=1), [51, 52, 53, 54]),
    ],
)
def test_the_queues_of_a_process_stop_with_it(fault, links, times):
    assert list(run(having(Stream, count=4), 2, [fault], links=links).samples["got"].times) == times


def test_a_backlog_does_not_reach_the_next_incarnation():
    class Busy(Stream):
        async def propose(self, value):
            for _ in range(20 if self.process.id == 1 and not self.process.restarts else 0):
                self.process.send(0, Ping(-1))
            await super().propose(value)

    got = run(having(Busy, count=2, gap=6), 2, [Down(1, 4, 5)], links=Links(cpu=1, ordered=True)).samples["got"]
    assert [value for process, value in zip(got.processes, got.values, strict=True) if process == 1] == [1]


def test_a_restart_at_the_end_of_a_round_strikes_once():
    assert len(run(Stream, 1, [rayrdma.Restart(0, 10)], duration=10, rounds=2).samples["start"]) == 3


@pytest.mark.parametrize(
    ("protocol", "fault", "verdict"),
    [("cheap-quorum", rayrdma.Pause(1, 0, 7.5), "decided"), ("mm-robust-paxos", Down(2, 0, 12), "blocked")],
)
def test_neither_a_fraction_nor_a_loss_violates_an_invariant(protocol, fault, verdict):
    assert run(protocol, 3, [fault]).verdict == verdict


@pytest.mark.parametrize("seed", range(4))
def test_a_set_of_downtimes_avoids_the_named_ones(seed):
    assert run(Stream, 4, [Down(0, 1, 5), CrashSet("random", 0.5, 2, until=4)], seed=seed).verdict == "done"


def test_a_set_of_processes_can_be_down():
    result = run(Stream, 10, [CrashSet("random", 0.5, 0, until=5)], seed=1)
    assert sorted(result.samples["start"].times) == [0] * 5 + [5] * 5


@pytest.mark.parametrize("protocol", ["paxos", "disk-paxos", "protected-memory-paxos", "pbft", "fast-and-robust"])
def test_a_built_in_protocol_decides_over_links_after_a_crash(protocol):
    links = Links(latency=0.3, jitter=0.2, bandwidth="1Gbps", cpu="5us")
    assert run(protocol, 4, [rayrdma.Crash(process=0, at=0.45)], links=links).verdict == "decided"
    late = run(protocol, 4, [Down(0, 0, 20.5)], links=links)
    assert (late.violations, late.promises) == (
        [],
        f"{protocol} assumes reliable links, and may block if messages are lost",
    )


@pytest.mark.parametrize("schedule", ["constant", "jitter"])
def test_a_run_with_links_and_downtime_replays_without_its_file(schedule, tmp_path):
    (sites := tmp_path / "sites.csv").write_text(",a,b\na,0,1.5\nb,2.5,0\n")
    links = Links(latency=sites, jitter=0.5, loss=0.2, cpu=0.1, bandwidth=100, ordered=True)
    faults = [Down(1, 2.5, 4), *parse_partitions("p0|p2@0.5-3.3")]
    result = run(Stream, 3, faults, links=links, schedule=schedule, duration=40, storage=tmp_path, rounds=2)
    sites.unlink()
    again = rayrdma.replay(Path(result.folder, "replay.json"))
    assert (again.samples, again.reason) == (result.samples, result.reason)
    saved = json.loads(Path(result.folder, "samples.json").read_text())
    assert saved["got"]["values"] == list(result.samples["got"].values)
    assert json.loads(result.json())["samples"]["got"]["count"] == len(result.samples["got"])


@pytest.mark.parametrize("limits", [{}, {"duration": 6.5}, {"max_events": 77}], ids=["rest", "duration", "events"])
@pytest.mark.parametrize(
    "links",
    [
        Links(latency=2, cpu=0.25),  # many events have the same time
        Links(latency=0, jitter=1e-5),  # a bucket is narrower than a tick
        Links(latency=[[0.1, 3], [3, 0.1]], jitter=1, bandwidth=100, cpu=0.01, ordered=True),
    ],
    ids=["ties", "narrow", "all"],
)
def test_buckets_change_neither_the_order_nor_the_number_of_events(links, limits, monkeypatch):
    def simulate():
        faults = [Down(1, 2, 3), rayrdma.Pause(2, 1, 4.5)]
        experiment = Experiment("pbft", scaling=ScalingConfig(10), run=RunConfig(links=links, **limits), faults=faults)
        (simulated,) = engine.simulate(experiment.scenario())
        return simulated.observation.trace, simulated.observation.stopped_at, simulated.events, simulated.is_over

    monkeypatch.setattr(linked_kernel, "MIN_MOVED_EVENTS", 0)
    with_buckets = simulate()
    monkeypatch.setattr(engine, "LinkedKernel", Kernel)
    assert with_buckets == simulate()


def test_a_time_with_a_unit_means_the_same_in_both_engines():
    faults = [*parse_crash_sets("p0@500ms,p1-p2@1-2s:down,p3@7", None), *parse_pauses("p4@0-1.1s")]
    planned = [Experiment(Ticks, [0] * 5, run=RunConfig(each), faults=faults) for each in ("sim", "ray")]
    assert [" ".join(map(str, each.scenario().faults)) for each in planned] == [
        "p0@500 p1@1000-2000:down p2@1000-2000:down p3@7 p4@0-1100",
        "p0@0.5 p1@1-2:down p2@1-2:down p3@7 p4@0-1.1",
    ]


def received(observation):
    return len(observation.samples["got"])


def several(observation):
    return {"last": max(observation.samples["got"].values), "nothing": math.nan}


def test_a_long_run_has_its_samples_and_metrics_without_a_trace():
    result = run(having(Stream, count=30_000, metrics=(received, several)))
    assert result.metrics == {"received": 30_000, "last": 29_999, "nothing": None}
    assert [result.samples["got"].percentile(each) for each in (0, 50, 100)] == [0, 14_999, 29_999]


def raising(observation):
    return 1 / 0


def text(observation):
    return "many"


def events(observation):
    return len(observation.trace)


@pytest.mark.parametrize(
    ("metrics", "error"),
    [
        ((raising,), "the metric raising of timed raised ZeroDivisionError"),
        ((text,), "returned 'many'; return a number"),
        ((events,), "read observation.samples, or pass --trace"),
        ((received, received), "needs a name of its own"),
        (received, "is not a tuple of functions"),
    ],
)
def test_a_faulty_metric_gets_one_line(metrics, error):
    with pytest.raises(rayrdma.RayrdmaError, match=error):
        run(having(Stream, metrics=metrics))


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("latency=-1", "a latency of -1 is invalid"),
        ("latency=5mss", "is not a latency"),
        ("loss=1", "a loss of 1 is invalid"),
        ("bandwidth=0", "a bandwidth of 0 is invalid"),
        ("bandwidth=1gb", "is not a bandwidth"),
        ("cpu=nan", "is not a CPU time"),
        ("delay=3", "is not a setting of the links"),
        ("loss=0.1,loss=0.2", "given twice"),
        ("ordered=yes", "write ordered=true"),
    ],
)
def test_invalid_links_get_one_line(text, error):
    with pytest.raises(rayrdma.UsageError, match=error):
        parse_links(text)


def test_links_can_be_read_from_their_text():
    links = parse_links("latency=5us, loss=1%, bandwidth=10Gbps, ordered")
    assert parse_links(str(links)) == links == Links(0.005, loss=0.01, bandwidth=1_250_000, ordered=True)


@pytest.mark.parametrize("other", [Down(0, 5, 9), rayrdma.Pause(0, 0, 2), rayrdma.Restart(0, 3)])
def test_a_downtime_overlaps_no_other_stop(other):
    with pytest.raises(rayrdma.UsageError, match="overlap"):
        run(Ticks, 1, [Down(0, 1, 6), other])
