"""Rules N1 to N3: calls with a chosen id."""

import pytest
import ray

import rayrdma
from rayrdma import CallCancelled, UnknownCall, UsageError, call_result, list_calls
from tests.actors.replicated.api.orders import abandon, create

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
