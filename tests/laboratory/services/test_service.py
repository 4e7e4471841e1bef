"""A subclass of `Service` has only servers. The clients, the check and the metrics come with it."""

import math
import re
from typing import Any

import pytest

from rayrdma import (
    Crash,
    Down,
    Experiment,
    KeyValueStore,
    Links,
    Observation,
    ProtocolError,
    Record,
    Request,
    ScalingConfig,
    Service,
    UsageError,
    Violation,
)
from rayrdma.events import Sent

from .servers import SINGLE, Single, run


def test_without_a_duration_each_client_makes_its_requests_and_the_round_is_done() -> None:
    result = run(f"{SINGLE},clients=3,requests=5")
    assert (result.verdict, result.processes, result.clients) == ("done", 4, 3)
    assert result.metrics == {
        "throughput": 1500,
        "latency_p50": 2,
        "latency_p99": 2,
        "longest_outage": 2,
        "unanswered": 0,
        "resent": 0,
    }
    assert {name: len(samples) for name, samples in result.samples.items()} == {"latency": 15}


def test_a_closed_loop_runs_for_the_duration() -> None:
    result = run(f"{SINGLE},clients=4", duration=100)
    assert (result.verdict, result.metrics["throughput"], result.metrics["unanswered"]) == ("done", 2000, 4)


def test_an_open_loop_keeps_its_rate_although_a_request_takes_longer_than_the_gaps() -> None:
    result = run(f"{SINGLE},rate=5000", duration=600, links=Links(latency=5))
    assert result.metrics["throughput"] == pytest.approx(5000, rel=0.05)
    assert result.metrics["latency_p99"] == pytest.approx(10)


def test_an_idle_service_has_no_outage() -> None:
    assert run(f"{SINGLE},rate=10", duration=5000).metrics["longest_outage"] == pytest.approx(2)


def test_an_open_loop_counts_latency_from_the_intended_start() -> None:
    """At twice the capacity, the queue grows by half of the time that has passed."""
    result = run(f"{SINGLE},rate=2000,sessions=4", duration=2000, links=Links(latency=0.1, cpu=0.5))
    assert result.metrics["throughput"] == pytest.approx(1000, rel=0.01)
    assert result.samples["latency"].percentile(100) == pytest.approx(1000, rel=0.1)
    assert result.metrics["unanswered"] == pytest.approx(2000, rel=0.1)


def test_far_beyond_capacity_the_cost_is_bounded_and_the_backlog_is_reported() -> None:
    result = run(f"{SINGLE},rate=1e12", duration=1000, links=Links(latency=0.1, cpu=0.25))
    assert result.verdict == "done"
    # The queue at the server is longer than the retry timeout, and yet the clients do not flood it.
    assert result.metrics["throughput"] > 0.8 * 2000
    assert result.metrics["unanswered"] == pytest.approx(1e12)
    assert result.metrics["latency_p50"] == pytest.approx(500, rel=0.05)
    assert result.metrics["latency_p99"] == pytest.approx(990, rel=0.01)


@pytest.mark.parametrize("load", ["clients=2", "rate=1000"])
def test_an_outage_that_lasts_until_the_end_counts(load: str) -> None:
    result = run(f"{SINGLE},{load}", faults=[Crash(process=0, at=100)], duration=1000)
    assert result.metrics["longest_outage"] == pytest.approx(900, abs=5)
    assert result.metrics["latency_p99"] > 800
    assert re.fullmatch(r"the round lasted its 1000 ms; no request was answered after [\d.]+ ms", result.reason)


@pytest.mark.parametrize("load", ["clients=2", "rate=1"])
def test_a_service_that_is_busy_or_idle_at_the_end_has_not_stalled(load: str) -> None:
    assert run(f"{SINGLE},{load}", duration=3000).reason == "the round lasted its 3000 ms"


def test_an_outage_counts_until_the_last_retry_of_clients_that_crash() -> None:
    faults = [Crash(process=0, at=100), Crash(process=1, at=950), Crash(process=2, at=950)]
    assert run(SINGLE, faults=faults, duration=2000).metrics["longest_outage"] == 800


def test_clients_retry_under_loss_and_each_request_takes_effect_once() -> None:
    result = run(f"{SINGLE},requests=100,retry=5", links=Links(loss=0.3))
    assert (result.verdict, len(result.samples["latency"])) == ("done", 200)


def test_clients_may_crash_and_join_late_but_not_restart() -> None:
    with pytest.raises(UsageError, match="a service's client does not restart"):
        run(SINGLE, faults=[Down(1, 21, 40)])
    faults = [Crash(process=2, at=31), Down(3, 0, 50)]
    result = run(f"{SINGLE},clients=3", faults=faults, duration=100)
    assert (result.verdict, result.metrics["longest_outage"]) == ("done", 2)


def test_a_run_that_is_cut_short_is_measured_over_what_has_run() -> None:
    result = run(SINGLE, duration=1000, max_events=500)
    assert (result.verdict, result.metrics["longest_outage"]) == ("unknown", 2)


def test_links_without_any_cost_do_not_stop_the_time_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rayrdma.laboratory.inputs.event_limit.EVENT_LIMIT", 1000)
    with pytest.raises(UsageError, match="no time has passed in 1,000 events"):
        run(SINGLE, links=Links(latency=0), duration=1)


@pytest.mark.parametrize(("head", "latency", "resent"), [(0, 3, 0), (None, 5, 18)])
def test_a_reply_can_name_the_server_for_the_next_request(head: int | None, latency: int, resent: int) -> None:
    class Chain(Single):
        async def serve(self) -> None:
            process, store = self.process, KeyValueStore()
            while True:
                sender, request = await process.receive(Request)
                if process.id == 0:
                    process.send(1, request)
                elif sender == 0:
                    self.reply(request, store.apply(request), head)
                else:
                    self.redirect(request, 0)

    metrics = Experiment(Chain, scaling=ScalingConfig(2)).run().metrics
    assert (metrics["latency_p50"], metrics["resent"]) == (latency, resent)


def test_the_parameters_shape_the_requests() -> None:
    def shape(observation: Observation) -> dict[str, float]:
        sent = [event.message for event in observation.trace or () if isinstance(event, Sent)]
        requests = [message for message in sent if isinstance(message, Request)]
        shares = {name: sum(each.operation == name for each in requests) / 1000 for name in ("read", "swap")}
        sizes = {len(each.value) for each in requests if each.value}
        return {**shares, "used_keys": len({each.key for each in requests}), "size": sizes.pop() - len(sizes)}

    class Shaped(Single):
        requests, keys, reads, swaps, value_bytes = 500, 7, 0.2, 0.75, 100
        metrics = (shape,)

    measured = run(Shaped, trace=True).metrics
    assert (measured["used_keys"], measured["size"]) == (7, 100)
    assert (measured["read"], measured["swap"]) == pytest.approx((0.2, 0.6), abs=0.04)


def test_own_messages_checks_and_metrics_add_to_the_supplied_ones() -> None:
    class Reply(Record, frozen=True):
        pass

    def has_trace(observation: Observation) -> Violation | None:
        return None if observation.trace else Violation("has trace", "there is none")

    def answer(observation: Observation) -> int:
        return 42

    class Own(Single):
        messages, problem, metrics = (Reply,), (has_trace,), (answer,)

        async def serve(self) -> None:
            with self.process.nursery() as tasks:
                tasks.start(super().serve())
                while True:  # a check that reads the trace does not make the round wait for this
                    self.process.send(0, Reply())
                    await self.process.receive(Reply)

    class Stale(Own):
        bug, problem = "stale", ()

    result = run(Own)
    assert (result.verdict, result.metrics["answer"], result.metrics["latency_p50"]) == ("done", 42, 2)
    assert {"linearizability", "has trace"} <= set(result.checks)
    assert run(Stale, duration=100).verdict == "violated"


def test_a_metric_cannot_take_the_name_of_a_supplied_one() -> None:
    def throughput(observation: Observation) -> int:
        return 0

    class Own(Single):
        metrics = (throughput,)

    with pytest.raises(ProtocolError, match="needs a name of its own"):
        run(Own)


@pytest.mark.parametrize(
    ("name", "value", "remedy"),
    [
        ("clients", 0, "a positive integer"),
        ("keys", 1.5, "a positive integer"),
        ("rate", -1, "not negative"),
        ("rate", math.inf, "not negative"),
        ("retry", 0, "a positive number"),
        ("retry", lambda self: None, "not negative"),
        ("reads", 2, "from 0 to 1"),
        ("swaps", 1.1, "from 0 to 1"),
        ("propose", lambda self, value: None, "would replace the clients"),
        ("serve", lambda self: None, "must be a coroutine"),
    ],
)
def test_an_invalid_class_is_refused(name: str, value: Any, remedy: str) -> None:
    with pytest.raises(UsageError, match=f"^Bad.{name} .*{remedy}"):
        type("Bad", (Single,), {name: value})


@pytest.mark.parametrize("load", ["reads=1", "reads=0,swaps=0", "reads=0,swaps=1"])
def test_each_share_can_be_varied_alone(load: str) -> None:
    assert run(f"{SINGLE},{load}").verdict == "done"


def test_there_is_a_key_for_each_client_unless_a_class_sets_their_number() -> None:
    many = type("Many", (Single,), {"clients": 9})
    fixed = type("Fixed", (Single,), {"keys": 3})
    classes = Single, many, type("Fewer", (many,), {"clients": 5}), type("Both", (many, fixed), {})
    assert [each.keys for each in classes] == [2, 9, 5, 3]


def test_a_service_without_servers_is_told_what_to_write() -> None:
    class Empty(Service):
        name = "empty"

    with pytest.raises(UsageError, match=r"define 'async def serve\(self\)'"):
        run(Empty)


def test_a_redirection_to_no_process_is_refused() -> None:
    class Lost(Single):
        async def serve(self) -> None:
            self.redirect((await self.process.receive(Request))[1], -1)

    with pytest.raises(ProtocolError, match="p0 redirects to -1; pass a server's id, or None"):
        run(Lost)


def test_servers_that_name_each_other_do_not_stop_the_clock() -> None:
    class Modest(Single):
        async def serve(self) -> None:
            while True:
                self.redirect((await self.process.receive(Request))[1], 1 - self.process.id)

    result = run(Modest, 2, duration=100, links=Links(latency=0), max_events=1000)
    assert (result.verdict, result.metrics["throughput"]) == ("unknown", 0)
    assert "no request was answered" in result.reason


def test_the_store_applies_a_request_once_also_after_a_snapshot() -> None:
    store = KeyValueStore()
    first, second = Request(3, 0, 1, "swap", 0, "a", None), Request(3, 0, 3, "swap", 0, "c", "b")
    assert [store.apply(first), store.apply(first)] == [None, None]
    assert store.apply(Request(3, 1, 2, "write", 0, "b")) is None
    assert store.apply(second) == "b"
    store = KeyValueStore(store.snapshot())
    assert store.apply(second) == "b"
    store.apply(Request(3, 1, 2, "write", 0, "b"))
    assert store.values == {0: "c"}


def test_a_server_cannot_add_to_the_latencies_of_the_clients() -> None:
    class Timing(Single):
        async def serve(self) -> None:
            self.process.note("latency", 1000)
            await super().serve()

    with pytest.raises(ProtocolError, match=r"p0 notes 'latency', which is the clients' sample"):
        run(Timing)
