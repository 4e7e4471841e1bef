"""What `cancel` removes and returns, for stand-alone and pooled actors."""

from contextlib import suppress

import pytest
import ray
from msgspec.structs import replace

import rayrdma
from rayrdma.framework.core.consensus.interface import TRANSACTION, Moment
from rayrdma.framework.core.pools.members import POOLED_REF_MODULE
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import call_within_pool
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import (
    ITSELF,
    OUTBOX_PREFIX,
    Collect,
    Message,
    Receipt,
    Receive,
    Receiver,
)
from rayrdma.model.regions import ENCODE
from tests.framework.outbox import OutboxHarness

OTHER, TASK = Receiver("other"), Receiver(f"{__name__}.task", plain=True)


@ray.remote
def task(word, number): ...


class Sender:
    def __init__(self):
        self.notes, self.names, self.knows = [], {}, POOLED_REF_MODULE  # as if it had handles of its neighbours

    def send(self, word, to="note", options=()):
        target = {"other": rayrdma.get_actor("other").note, "task": task}.get(to) or getattr(self, to)
        self.names[word] = rayrdma.send(target, word, **dict(options))

    def ask(self, word, to):
        self.send(word, to, {"then": self.note})

    def note(self, word):
        self.notes.append(word)
        return f"noted {word}"

    def cancel(self, word):
        self.notes.append((word, removed := rayrdma.cancel(self.names[word])))
        return removed

    def cancel_all(self, _=None):
        return [self.cancel(word) for word in self.names]

    def send_and_cancel(self, word):
        self.ask(word, "note")
        return self.cancel(word), self.cancel(word)

    def cancel_and_fail(self, word):
        self.cancel(word)
        raise KeyError(word)

    def try_on(self, neighbour, word):
        with suppress(KeyError):
            call_within_pool("neighbour", neighbour, "cancel_and_fail", pack((word,)))
        return unpack(call_within_pool("neighbour", neighbour, "cancel", pack((word,))))

    def told(self):
        return self.notes


@pytest.fixture(params=["alone", "pooled"])
def pooled(request):
    return request.param == "pooled"


@pytest.fixture
def box(pooled):
    return OutboxHarness(Sender(), pooled)


@pytest.mark.parametrize("stage", ["timer", "due", "collected", "executed", "settled"])
def test_a_message_to_the_actor_itself_can_be_cancelled_until_it_runs(box, stage):
    box.call("send", "a", "note", {"after": 1})
    late, messages = stage in ("executed", "settled"), []
    if stage != "timer":
        box.wait(1)
    if stage == "collected" or late:
        messages = box.collect()
    if late:
        box.receive(messages)
    if stage == "settled":
        box.deliver()
    box.fail_over()
    assert [box.call("cancel", "a") for _ in "12"] == [not late, False]
    if messages:
        box.receive(messages)
    box.deliver(1)
    assert box.call("told").count("a") == late


def test_a_message_cancels_the_later_ones_of_its_own_batch(box):
    for word in "abc":
        box.call("send", word, "cancel_all")
    box.receive(messages := box.collect())
    assert (len(messages), box.call("told")) == (3, [("a", False), ("b", True), ("c", True)])


def test_a_repeating_timer_cancels_itself_while_it_runs(box):
    box.call("send", "a", "cancel", {"every": 1})
    for _ in range(3):
        box.deliver(1)
    assert box.call("told") == [("a", True)]


def test_a_method_cancels_what_it_has_just_sent(box):
    assert box.call("send_and_cancel", "a") == (True, False)
    assert box.collect() == []


def test_a_callback_is_not_cancelled_with_a_message_that_has_run(box):
    box.call("ask", "a", "note")
    box.collect(receipts=box.receive(box.collect()))
    assert not box.call("cancel", "a")
    box.deliver()
    assert box.call("told") == ["a", ("a", False), "noted a"]


def test_a_message_in_flight_to_a_replicated_actor_stays(box):
    box.call("ask", "a", "other")
    (message,) = box.collect(OTHER)
    box.call("ask", "b", "other")
    box.fail_over()
    assert box.call("cancel_all") == [False, True]
    assert box.collect(OTHER, attempt=2) == [replace(message, in_doubt=True)]
    assert box.collect(OTHER, attempt=2, last=True) is None  # no Forget may follow a message in doubt
    assert not box.call("cancel", "a"), "the first attempt may still deliver it"


@pytest.mark.parametrize("to", [OTHER, TASK])
def test_a_message_can_be_cancelled_again_after_an_attempt_that_is_known_to_have_failed(box, to):
    box.call("ask", "a", to.name.rpartition(".")[2])
    assert box.collect(to)
    box.collect(to, last=True)
    assert box.call("cancel", "a")
    assert box.collect(to, attempt=2) == box.collect() == []


def test_a_running_task_is_not_retried_but_its_result_counts(box):
    box.call("ask", "a", "task")
    (message,) = box.collect(TASK)
    assert not box.call("cancel", "a")
    box.fail_over()
    assert box.collect(TASK, attempt=2) == [replace(message, in_doubt=True, cancelled=True)]
    box.collect(TASK, [Receipt(message.number, ENCODE("result"))], attempt=2)
    box.deliver()
    assert box.call("told")[-1] == "result"


def test_a_repeating_timer_in_flight_is_delivered_one_last_time(box):
    box.call("send", "a", "other", {"every": 1})
    box.wait(1)
    (message,) = box.collect(OTHER)
    assert not box.call("cancel", "a")
    box.collect(OTHER, [Receipt(message.number)])
    box.wait(5)
    assert box.collect(OTHER, attempt=2) == []


def test_a_rollback_undoes_a_cancellation_and_keeps_the_results_of_earlier_ones(pooled):
    box = OutboxHarness(Sender(), pooled, atomic=True)
    for word in "ab":
        box.call("send", word)
    box.call("cancel", "a")
    with pytest.raises(KeyError):
        box.call("cancel_and_fail", "b")
    box.deliver()
    assert box.call("told") == [("a", True), "b"]


def test_a_transaction_cancels_all_or_nothing():
    box = OutboxHarness(Sender(), pooled=True, atomic=True)
    neighbour = box.led.make(Sender())
    for word in "abc":
        box.call("send", word)
    box.call("cancel", "a")
    calls = [("", box.origin, "cancel", pack("b")), ("", neighbour, "cancel", pack("b"))]
    with pytest.raises(KeyError):
        box.led.ask(TRANSACTION, calls)
    assert box.led.call(neighbour, "try_on", box.origin, "c")
    box.deliver()
    assert box.call("told") == [("a", True), ("c", True), "b"]
    assert box.led.follower().machine.load_member(box.origin).value.notes == box.call("told")


def test_commands_of_format_3_are_replayed_as_they_ran():
    machine = ActorMachine(Sender())

    def call(method, *args):
        return unpack(machine.call(method, pack(args), Moment(10**9, len(machine.value.names))))

    call("send", "due")
    call("send", "timer", "note", {"after": 1})
    call(OUTBOX_PREFIX, ENCODE(Collect(ITSELF, ())))
    messages = [*machine.outbox.due[ITSELF]]
    assert call("cancel_all") == [None, None]
    call(OUTBOX_PREFIX + "note", ENCODE(Receive("", messages)))
    assert (machine.value.notes[-1], machine.outbox.timers) == ("due", {})


def test_a_snapshot_of_format_3_loads_with_its_due_messages_in_doubt():
    message = ["Message", "note", pack("a"), None, b"", b"", 7]
    timers = [["Timer", "repeats", 9, 5, OTHER, message, 0], ["Timer", "later", 9, 0, OTHER, [*message[:-1], 0], 0]]
    mail = Outbox(ENCODE((7, 1, [(OTHER, [message])], timers, {"sender": [Receipt(3)]}, 0, [])))
    outgoing = []
    assert [mail.cancel(name, outgoing) for name in ("repeats", "later")] == [False, True]
    mail.post(outgoing, 0)
    assert mail.collect(Collect(OTHER, (), 1), 0) == [Message("note", pack("a"), number=7, in_doubt=True)]
    assert mail.receive(Receive("sender", [Message("note", b"", number=3)]), pytest.fail) == [Receipt(3)]
