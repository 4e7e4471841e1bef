"""Rules N1 and N4: tracebacks, uncollected failures, and the functions that look at an actor."""

import asyncio
import traceback

import pytest
import ray

import rayrdma
from rayrdma import UnknownCall, UsageError, cancel_call, describe_call, list_calls, show_state, stop_actor
from tests.framework.api.orders import Orders, abandon, create

pytestmark = pytest.mark.world


def report_of(call):
    with pytest.raises((KeyError, ValueError)) as raised:
        call()
    return "".join(traceback.format_exception_only(raised.value))


def test_a_caller_gets_each_frame_and_the_cause_once(simulated_cluster):
    orders = create()
    orders.approve()
    for report in report_of(lambda: orders.place("bad")), report_of(lambda: ray.get(orders.place.remote("bad"))):
        expected = (
            "return self.receipt(order)",
            "raise KeyError(order)",
            "Caused by JSONDecodeError",
            "json.loads(order)",
        )
        assert [report.count(each) for each in expected] == [1] * 4, report


@pytest.mark.slow
def test_a_traceback_leads_through_another_actor_and_its_step(simulated_cluster):
    front, back = create("front"), create("back")
    for report in report_of(lambda: front.parse(back)), report_of(lambda: ray.get(front.parse.remote(back))):
        assert (report.count(", in parse\n"), report.count("json.loads(text)")) == (2, 1), report


def test_an_uncollected_failure_is_logged_once_listed_and_counted(simulated_cluster, caplog):
    orders = create()
    orders.start("bad", "order-4711")
    abandon(orders, "bad", "orphan")
    collected = orders.place.remote("bad")
    orders.approve()
    report_of(lambda: ray.get(collected))
    orders.tell(orders, "bad", None)
    simulated_cluster.advance(7)
    simulated_cluster.kill_leader(orders)
    simulated_cluster.advance(7)
    assert [(call.name or call.id, call.state) for call in list_calls(orders)] == [
        ("order-4711", "failed"),
        ("orphan", "failed"),
    ]
    assert "in receipt" in describe_call(orders, "order-4711").traceback
    assert (orders.status().tasks.failed, orders.status().messages.failed) == (2, 1)
    expected = {"order-4711": 1, "orphan": 1, "the message": 1, "raise KeyError(order)": 3, "failover of": 1}
    assert {text: caplog.text.count(text) for text in expected} == expected


@pytest.mark.slow
def test_ids_survive_a_failover_a_restore_and_an_upgrade(simulated_cluster):
    orders = create()
    orders.start("a", "first")
    abandon(orders, "b", "second")
    before = list_calls(orders)
    assert [(call.id, call.awaits, call.version) for call in before] == [
        ("@task-2", "Event.wait", orders.status().version),
        ("second", "Event.wait", orders.status().version),
    ]
    simulated_cluster.kill_leader(orders)
    assert list_calls(orders) == before
    simulated_cluster.restart()
    assert list_calls(orders) == before
    orders.upgrade(type("Orders", (Orders,), {"added": lambda self: 1, "__module__": __name__}))
    assert [(call.id, call.started) for call in list_calls(orders)] == [(call.id, call.started) for call in before]
    orders.approve()
    assert rayrdma.call_result(orders, "second")["order"] == "b"


def test_looking_logs_nothing_and_shows_variables_only_on_request(simulated_cluster):
    orders = create(ttl=1000)
    orders.start("secret", "task")
    simulated_cluster.advance(2)
    applied = orders.status().applied
    assert "secret" not in f"{list_calls(orders)} {describe_call(orders, 'task')}"
    (frame,) = describe_call(orders, "task", variables=True).stack
    assert (frame.source, frame.variables["order"]) == ("await self.approved.wait()", "'secret'")
    assert show_state(orders, "runs[0]").value == "'secret'"
    assert orders.status().applied == applied


class Drafts:
    async def hold(self, text, reviewer):
        self.last = text
        await asyncio.sleep(1000)
        return reviewer


class EditedDrafts:
    async def hold(self, text, reviewer):
        await asyncio.sleep(2000)


def test_a_variable_that_a_copy_has_dropped_is_not_shown_as_none(simulated_cluster):
    drafts = rayrdma.replicated(Drafts).remote()
    drafts.hold.options(call_id="draft").remote("hello", None)
    simulated_cluster.advance(1)
    assert describe_call(drafts, "draft", variables=True).stack[0].variables["text"] == "'hello'"
    drafts.upgrade(EditedDrafts, let_finish=True)
    assert describe_call(drafts, "draft", variables=True).stack[0].variables == {"reviewer": "None"}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["await", "gather", "wait_for", "wait", "group", "generator", "shield"])
def test_a_cancellation_reaches_what_a_call_awaits(simulated_cluster, how):
    front, back = create("front"), create("back")
    reference = front.deliver.remote(how, back)
    simulated_cluster.advance(1)
    call, *shielded = list_calls(front)
    assert [each.awaits for each in shielded or [call]] == ["back.place"]
    assert (call.awaits == "a shielded task") == (how == "shield")
    assert call.location.startswith("tests/framework/api/orders.py:")
    assert cancel_call(front, call.id).state == "cancelled"
    with pytest.raises(rayrdma.CallCancelled):
        ray.get(reference)
    simulated_cluster.advance(1)
    assert len(list_calls(front)) == len(list_calls(back)) == (how == "shield")
    assert not front.status().nondeterministic


def test_a_cancellation_ends_an_awaited_step(simulated_cluster):
    orders = create()
    reference = orders.deliver.remote("await", None)
    simulated_cluster.advance(2)
    (call,) = list_calls(orders)
    assert call.awaits == "step ship"
    cancel_call(orders, call.id)
    with pytest.raises(rayrdma.CallCancelled):
        ray.get(reference)
    simulated_cluster.advance(2)
    assert (orders.status().messages.due, orders.status().tasks.failed) == (0, 0)


def test_a_call_that_has_ended_or_is_ambiguous_is_not_cancelled(simulated_cluster):
    orders = create()
    for order in "ab":
        orders.start(order, "twin")
    with pytest.raises(UsageError, match="2 tasks are named 'twin'"):
        cancel_call(orders, "twin")
    orders.approve()
    orders.place.options(call_id="done")("c")
    assert cancel_call(orders, "done").state == "finished"
    assert describe_call(orders, "done").result == "{'order': 'c', 'run': 3}"
    for unknown in "twin", "@task-2", "@call-x", "", 3:
        with pytest.raises(UnknownCall):
            cancel_call(orders, unknown)


def test_a_pooled_actor_shows_its_state_and_has_no_calls(simulated_cluster):
    settings = rayrdma.Dict("settings")
    settings["colour"] = "red"
    assert "colour" in show_state(settings).value
    assert list_calls("settings") == []
    with pytest.raises(UsageError, match="--delete"):
        stop_actor("settings")


@pytest.mark.parametrize("end", [stop_actor, lambda actor: ray.kill(actor)], ids=["stop_actor", "ray.kill"])
def test_a_write_right_after_the_end_of_a_stored_actor_restores_it(simulated_cluster, end):
    rows = rayrdma.replicated(list).options(name="rows").remote()
    rows.append(1)
    end(rows)
    rows.append(2)
    assert rows.copy() == [1, 2]


def test_stopping_deletes_stored_data_only_on_request(simulated_cluster):
    create().start("a")
    assert stop_actor("orders")
    with pytest.raises(UsageError, match="rayrdma resume"):
        list_calls("orders")
    assert len(list_calls(rayrdma.get_actor("orders"))) == 1
    assert stop_actor("orders", delete=True) == ""
    with pytest.raises(ValueError, match="no replicated actor"):
        rayrdma.get_actor("orders")
    unnamed = rayrdma.replicated(Orders).remote()
    stop_actor(unnamed.status().name)
    with pytest.raises(ray.exceptions.ActorDiedError):
        unnamed.history()


def test_neither_a_look_nor_a_snapshot_changes_the_result_of_locals(simulated_cluster):
    orders = create()
    orders.keep_locals.options(call_id="id").remote("a")
    describe_call(orders, "id", variables=True)
    orders.status()
    simulated_cluster.restart()
    orders.approve()
    assert rayrdma.call_result(orders, "id") == ["order", "self"]


def test_only_force_interrupts_a_cleanup(simulated_cluster):
    orders = create()
    orders.clean_slowly.options(call_id="id").remote()
    states = [cancel_call(orders, "id", force=force).state for force in (False, False, True)]
    assert states == ["cancelling", "cancelling", "cancelled"]


def test_a_dropped_traceback_reaches_the_caller_but_not_the_method(simulated_cluster):
    orders = create()
    orders.approve()
    assert "in receipt" in report_of(orders.fail_beside_a_generator)
    assert orders.history()[1] == ["bad", None]


def test_an_error_that_call_result_waits_for_is_collected(simulated_cluster):
    orders = create()
    abandon(orders, "bad", "id")

    def approve():
        simulated_cluster.advance(1)
        orders.approve()

    simulated_cluster.run(lambda: report_of(lambda: rayrdma.call_result(orders, "id")), approve)
    simulated_cluster.advance(7)
    assert orders.status().tasks.failed == 0


def test_a_look_that_fails_leaves_the_replicas_alone(simulated_cluster, monkeypatch):
    orders = create()
    orders.start("a")
    monkeypatch.setattr("rayrdma.framework.core.inspection.calls.stack_of", lambda task: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        list_calls(orders)
    assert [replica.trouble for replica in orders.status().replicas.values()] == [""] * 3
