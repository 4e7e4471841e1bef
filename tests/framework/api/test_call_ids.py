"""Rules N1 to N3: calls with a chosen id."""

import pytest
import ray

import rayrdma
from rayrdma import CallCancelled, UnknownCall, UsageError, call_result, forget_calls, list_calls
from tests.framework.api.orders import abandon, create

pytestmark = pytest.mark.world
RECEIPT = {"order": "a", "run": 1}


def test_a_call_outlives_a_timeout_a_failover_and_two_restores(simulated_cluster):
    orders = create()
    assert "continues" in abandon(orders, "a", "order-17")
    simulated_cluster.kill_leader(orders)
    simulated_cluster.restart()
    with pytest.raises(ray.exceptions.GetTimeoutError, match="still waiting"):
        call_result(orders, "order-17", timeout=0)
    again = orders.place.options(call_id="order-17").remote("a")
    orders.approve()
    assert ray.get(again) == RECEIPT
    simulated_cluster.restart()
    assert orders.place.options(call_id="order-17")("a") == call_result("orders", "order-17") == RECEIPT
    assert orders.history() == (["a"], ["a"])


def test_every_kind_of_caller_gets_the_one_result(simulated_cluster):
    orders, front = create(), create("front")
    front.tell(orders, "a", "id")
    simulated_cluster.advance(1)
    place = orders.place.options(call_id="id")

    def approve():
        simulated_cluster.advance(1)
        orders.approve()

    callers = lambda: place("a"), lambda: call_result(orders, "id"), lambda: front.forward(orders, "a", "id")
    assert simulated_cluster.run(*callers, place.call_async("a"), approve) == [*[RECEIPT] * 4, None]
    assert front.forward(orders, "a", "id") == RECEIPT


def test_an_error_is_retained(simulated_cluster):
    orders = create()
    orders.approve()
    for _ in range(2):
        with pytest.raises(KeyError, match="in receipt"):
            orders.place.options(call_id="id")("bad")
    assert orders.history()[0] == ["bad"]
    assert orders.status().tasks.failed == 0


def test_a_refusal_does_not_use_the_id_up(simulated_cluster):
    orders = create()
    orders.approve()
    place = orders.place.options(call_id="id")
    with pytest.raises(TypeError, match="missing a required argument"):
        place()
    with pytest.raises(UsageError, match="is a lambda"):
        place(lambda: 1)
    with pytest.raises(UsageError, match="needs an async method"):
        orders.approve.options(call_id="id")
    assert place("a") == RECEIPT
    with pytest.raises(UsageError, match="of place with other arguments"):
        place("b")
    with pytest.raises(UsageError, match="belongs to a call of place;"):
        orders.start.options(call_id="id")("a")
    assert place("a") == RECEIPT
    for call_id in "", "@task-1", 17, "x" * 257, "\ud800", None:
        with pytest.raises(UsageError, match="call_id must be a string"):
            orders.place.options(call_id=call_id, keep_seconds=1)


def test_equal_arguments_from_a_later_cluster_are_the_same_call(simulated_cluster):
    orders = create()
    orders.approve()
    orders.place.options(call_id="id")("a", {"actor": orders, "items": [ray.put({1, 2})]})
    simulated_cluster.restart()
    place = (orders := rayrdma.get_actor("orders")).place.options(call_id="id")
    assert place("a", {"items": [ray.put({2, 1})], "actor": orders}) == RECEIPT
    with pytest.raises(UsageError, match="other arguments"):
        place("a", {"items": [ray.put({3})], "actor": orders})


def test_a_result_is_kept_for_its_time_after_the_end_even_with_a_ttl(simulated_cluster):
    orders = create(ttl=3)
    abandon(orders, "a", "id", keep_seconds=8)
    simulated_cluster.advance(2)
    orders.approve()
    simulated_cluster.advance(7.5)
    assert call_result(orders, "id") == RECEIPT
    orders.history()
    simulated_cluster.advance(1.5)
    with pytest.raises(UnknownCall, match="expired"):
        call_result(orders, "id")


def test_results_count_towards_the_size_limit_and_none_is_dropped(simulated_cluster):
    orders = create(state_bytes=50_000)
    for number in range(4):
        orders.pad.options(call_id=str(number), keep_seconds=5)("10000")
    with pytest.raises(UsageError, match="limit"):
        orders.pad.options(call_id="4")("10000")
    assert [call.id for call in list_calls(orders)] == [*"0123"]
    assert len(orders.pad.options(call_id="0")("10000")) == 10_000
    simulated_cluster.advance(6)
    assert len(orders.pad.options(call_id="4")("10000")) == 10_000


def test_a_full_actor_names_its_call_ids_and_can_forget_them(simulated_cluster):
    orders = create(state_bytes=50_000)
    for number in range(4):
        orders.pad.options(call_id=str(number))("10000")
    with pytest.raises(UsageError, match=r"call ids take 5\d{4}, so drop some with rayrdma forget or forget_calls"):
        orders.pad.options(call_id="4")("10000")
    assert forget_calls(orders, ["0", "2", "2", "unknown"]) == 2
    for number in 4, 5:
        orders.pad.options(call_id=str(number))("10000")
    simulated_cluster.kill_leader(orders)
    simulated_cluster.restart()
    orders.history()
    assert [call.id for call in list_calls(orders)] == [*"1345"]


def test_a_few_call_ids_are_not_blamed_for_a_full_actor(simulated_cluster):
    orders = create(state_bytes=50_000)
    orders.approve()
    orders.place.options(call_id="id")("x")
    orders.start("x" * 30_000)
    with pytest.raises(UsageError, match="the limit is 50000: remove data from it"):
        orders.start("y" * 30_000)


def test_a_forgotten_id_runs_again_and_is_kept_for_its_own_time(simulated_cluster):
    orders = create()
    orders.approve()
    orders.place.options(call_id="id", keep_seconds=2)("a")
    assert [forget_calls(orders, "id") for _ in range(2)] == [1, 0]
    with pytest.raises(UnknownCall, match="forgotten"):
        call_result(orders, "id")
    orders.place.options(call_id="id")("b")
    simulated_cluster.advance(4)
    assert call_result(orders, "id") == {"order": "b", "run": 2}


def test_a_running_call_is_never_forgotten(simulated_cluster):
    orders = create()
    abandon(orders, "a", "running")
    orders.pad.options(call_id="old")(1)
    simulated_cluster.advance(3)
    orders.pad.options(call_id="new")(1)
    with pytest.raises(UsageError, match=r"^nothing was forgotten, .* 'running' is still running; .* rayrdma cancel"):
        forget_calls(orders, ["old", "running"])
    assert forget_calls(orders, older_than=2) == 1
    assert [call.id for call in list_calls(orders)] == ["running", "new"]
    assert forget_calls(orders, older_than=0) == 1
    orders.approve()
    assert call_result(orders, "running") == RECEIPT


def test_forgetting_needs_ids_or_an_age(simulated_cluster):
    orders = create()
    for arguments in {}, {"call_ids": "id", "older_than": 0}:
        with pytest.raises(UsageError, match="either the call ids"):
            forget_calls(orders, **arguments)
    for age in -1, float("nan"), float("inf"), "1":
        with pytest.raises(UsageError, match="older_than must be"):
            forget_calls(orders, older_than=age)
    for call_ids in 17, [17], "", b"id", "\ud800":
        with pytest.raises(UnknownCall, match="is not an id"):
            forget_calls(orders, call_ids)
    assert forget_calls(orders, []) == forget_calls(rayrdma.replicated(list).remote(), older_than=0) == 0
    assert forget_calls(rayrdma.Dict("pooled"), "id") == 0


def test_only_cancel_call_cancels_it(simulated_cluster):
    orders = create()
    first, second = (orders.place.options(call_id="id").remote("a") for _ in range(2))
    orders.history()
    ray.cancel(first)
    with pytest.raises(ray.exceptions.TaskCancelledError, match="the call continues"):
        ray.get(first)
    assert orders.history() == (["a"], [])
    assert rayrdma.cancel_call(orders, "id").state == "cancelled"
    for fetch in lambda: ray.get(second), lambda: orders.place.options(call_id="id")("a"):
        with pytest.raises(CallCancelled, match="cancel_call has requested"):
            fetch()
    assert orders.history() == (["a"], ["a"])
