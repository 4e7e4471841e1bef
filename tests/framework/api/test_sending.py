"""What `send` and `cancel` do to the state of an object, without Ray: the test is the dispatcher and the clock."""

from functools import partial
from itertools import count

import msgspec
import pytest
import ray

import rayrdma
from rayrdma import UsageError
from rayrdma.framework.core.consensus.interface import READ_MOMENT, UPGRADE, Moment, StateTooLarge
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.outbox_records import (
    ITSELF,
    OUTBOX_PREFIX,
    Collect,
    FallDue,
    Message,
    Receipt,
    Receive,
)
from rayrdma.model.regions import ENCODE
from rayrdma.version import FORMAT
from tests.framework.core.pool_members import LedActor


class Diary:
    def __init__(self):
        self.notes = []

    def note(self, *words):
        self.notes.append(words[0] if len(words) == 1 else words)

    def do(self, what):
        return what(self)

    def _hidden(self):
        pass


class Post:
    def __init__(self, kind=ActorMachine, upgraded=Diary):
        self.machine = kind(Diary(), load=lambda version: upgraded if version else Diary)
        self.time, self.seeds = 1, count()

    def call(self, method, *args):
        return unpack(self.machine.call(method, pack(args), Moment(self.time * 10**9, next(self.seeds), format=FORMAT)))

    def ask(self, command, answer=Message):
        return msgspec.msgpack.decode(self.call(OUTBOX_PREFIX, ENCODE(command)), type=list[answer])

    def after(self, seconds):
        """The notes once all is delivered, by a replica that has just begun with a snapshot."""
        digest = self.machine.digest()
        self.machine.restore(self.machine.snapshot())
        assert self.machine.digest() == digest
        self.time += seconds
        receipts = self.ask(FallDue())
        while due := self.ask(Collect(ITSELF, receipts)):
            receipts = self.ask(Receive("", due), Receipt)
        return self.machine.value.notes


def test_timers_fall_due_in_their_order_unless_they_are_cancelled():
    post, times = Post(), {"d": 9, "never": 5, "b": 5, "c": 5, "a": 0}
    names = post.call("do", lambda self: [rayrdma.send(self.note, word, after=times[word]) for word in times])
    post.call("do", lambda self: rayrdma.cancel(names[1]))
    assert post.after(4) == ["a"]
    post.call(UPGRADE, b"2")
    assert (post.after(5), post.machine.outbox.pending_count) == ([*"abcd"], 0)


def test_what_repeats_does_not_make_up_for_missed_times():
    post = Post()
    name = post.call("do", lambda self: rayrdma.send(self.note, "ring", every=10))
    assert [len(post.after(seconds)) for seconds in (9, 1, 1005, 4, 1)] == [0, 1, 2, 2, 3]
    for _ in range(5):  # while its receiver is away
        post.time += 10
        post.ask(FallDue())
    assert len(post.after(0)) == 4
    assert post.call("do", lambda self: rayrdma.cancel(name))
    assert len(post.after(100)) == 4


def test_then_hears_answers_and_exceptions_and_the_status_hears_the_rest():
    post = Post()
    post.call("do", lambda self: rayrdma.send(self.do, lambda _: {1}, then=partial(self.note, "first")))
    post.call("do", lambda self: rayrdma.send(self.do, lambda _: {}["key"], then=self.note))
    post.call("do", lambda self: rayrdma.send(self.do, lambda _: 1 / 0))
    assert repr(post.after(0)) == "[('first', {1}), KeyError('key')]"
    assert post.machine.outbox.failures == ["self.do: ZeroDivisionError: division by zero"]


@pytest.mark.parametrize(("kind", "notes"), [(ActorMachine, [1, 2, 3]), (AtomicMachine, [1])])
def test_an_atomic_method_that_raises_sends_nothing(kind, notes):
    post = Post(kind)
    post.call("do", lambda self: rayrdma.send(self.note, 1))
    with pytest.raises(TypeError):
        post.call("do", lambda self: rayrdma.send(self.note, 2) + 1)
    post.call("do", lambda self: rayrdma.send(self.do, lambda self: rayrdma.send(self.note, 3) + 1))
    assert post.after(0) == notes


def test_the_trial_of_a_call_sends_nothing_and_neither_does_a_call_that_is_rolled_back():
    leader = LedActor(Diary)
    leader.ask("do", lambda self: rayrdma.send(self.note, 1))
    leader.most = 900
    with pytest.raises(StateTooLarge):
        leader.ask("do", lambda self: rayrdma.send(self.note, bytes(900)))
    post = Post()
    post.machine = leader.machine
    assert post.after(0) == [1]


def test_messages_do_not_multiply_for_ever(monkeypatch):
    monkeypatch.setattr("rayrdma.framework.core.state_machine.context.MAX_PENDING_MESSAGES", 50)
    post = Post()
    with pytest.raises(UsageError, match="this actor already has 50 pending messages"):
        post.call("do", lambda self: [rayrdma.send(self.note, each) for each in count()])
    assert len(post.after(0)) == 50


@pytest.mark.parametrize(
    ("wrong", "told"),
    [
        (lambda self: rayrdma.send(self.note, after=-1), "after must be a number of seconds from 0 to"),
        (lambda self: rayrdma.send(self.note, after=float("nan")), "after must be a number"),
        (lambda self: rayrdma.send(self.note, every=0), "every must be a number of seconds from 0.001"),
        (lambda self: rayrdma.send(self._hidden), "only public methods"),
        (lambda self: rayrdma.send(self.note, then=print), "then= must be a method of this actor"),
        (lambda self: rayrdma.send("note"), "cannot send a message to this str"),
        (lambda self: rayrdma.send(Diary().note), "cannot send a message to this method"),
        (lambda self: rayrdma.send(ray.remote(lambda: 1)), "Give it a last parameter 'number'"),
        (lambda self: rayrdma.send(self.note, (each for each in ())), "the arguments cannot be sent"),
        (lambda self: rayrdma.send(self.note, delay=5), "Diary.note does not take these arguments: .* 'delay'"),
        (lambda self: rayrdma.send(self.note, then=partial(self.do, 1)), "by the message's result: too many"),
        (lambda self: rayrdma.cancel(None), r"cancel\(\) takes the name that send\(\) returned"),
    ],
)
def test_what_can_not_be_sent_is_refused(wrong, told):
    post = Post()
    with pytest.raises(UsageError, match=told):
        post.call("do", wrong)
    assert not post.machine.outbox.pending_count


def test_only_commands_send():
    class Sending(Diary):
        def __setstate__(self, state):
            rayrdma.cancel("any")

    with pytest.raises(UsageError, match="other than __init__"):
        rayrdma.send(Diary().note)
    with pytest.raises(UsageError, match="a read-only method cannot call"):
        unpack(Post().machine.call("do", pack([lambda self: rayrdma.send(self.note)]), READ_MOMENT))
    with pytest.raises(UsageError, match="an upgrade cannot send"):
        Post(upgraded=Sending).call(UPGRADE, b"2")


@pytest.mark.parametrize("words", [["a", "b"], [{"to": "a"}, {"to": "b"}]])
def test_replicas_that_send_in_another_order_differ(words):
    def digest(words):
        (post := Post()).call("do", lambda self: [rayrdma.send(self.note, word) for word in words])
        return post.machine.digest()

    assert digest(words) == digest(words) != digest(words[::-1])


def test_the_text_of_an_exception_need_not_be_utf_8():
    def fail(self):
        raise ValueError("caf\udce9")

    (post := Post()).call("do", lambda self: rayrdma.send(self.do, fail))
    assert (post.after(0), post.machine.outbox.failures) == ([], [r"self.do: ValueError: caf\udce9"])
