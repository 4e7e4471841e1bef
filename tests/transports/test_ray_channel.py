"""Links over Ray's calls, with futures in place of Ray: order, duplicates, back pressure and deaths."""

import time
from concurrent.futures import Future
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest
from ray.exceptions import ActorDiedError, RayTaskError

from rayrdma.model.regions import ENCODE
from rayrdma.transports.links import HIGH_WATER_MARK, Outbox
from rayrdma.transports.ray_channel import RayEnd, RayInbox, RayOutbox
from tests.leftovers import wait_for


class Calls(list):
    """A `Send` that keeps each frame with the future of its reply."""

    def __call__(self, frame):
        self.append((frame, future := Future()))
        return SimpleNamespace(future=lambda: future)


def calling_twice(inbox, host):
    """Return a `Send` that repeats every call, as Ray does after a broken connection."""

    def send(frame):
        future = Future()
        inbox.server.apply(host, frame)
        future.set_result(inbox.server.apply(host, frame))
        return SimpleNamespace(future=lambda: future)

    return send


@pytest.fixture
def inbox():
    with closing(RayInbox(f"inproc://{time.monotonic_ns()}", "", bool)) as inbox:
        yield inbox


def receive(inbox):
    frame = wait_for(inbox.receive, "a frame")
    return frame.host, msgspec.msgpack.decode(frame.body)


def test_one_call_is_in_flight():
    calls, woken = Calls(), []
    end = RayEnd(calls, lambda: woken.append(1))
    end.submit(b"first")
    end.submit(b"second")
    assert (end.take(), len(calls), woken) == (None, 1, [])
    calls[0][1].set_result(b"reply")
    assert (end.take(), calls[1][0], woken) == (b"reply", b"second", [1])
    end.close()
    calls[1][1].set_result(b"late")
    assert (end.take(), woken) == (None, [1])


def test_a_dead_receiver_never_responds():
    end = RayEnd(calls := Calls())
    end.submit(b"first")
    calls[0][1].set_exception(ActorDiedError())
    assert end.take() is None
    end.submit(b"second")
    assert (len(calls), end.lost) == (1, "the link to the actor was lost (ActorDiedError)")


def test_an_error_of_the_receiver_is_not_taken_for_its_death():
    end = RayEnd(calls := Calls())
    end.submit(b"first")
    calls[0][1].set_exception(RayTaskError("execute", "", LookupError()))
    with pytest.raises(RayTaskError):
        end.take()


def test_a_full_inbox_slows_its_sender_and_every_frame_arrives_once_and_in_order(inbox):
    with closing(RayOutbox(0, {1: inbox.address}, "", False, {1: calling_twice(inbox, 0)})) as outbox:
        sent = 0
        for _ in range(20):
            while outbox.offer(1, sent):
                sent += 1
            time.sleep(0.005)
        assert HIGH_WATER_MARK <= sent <= 4 * HIGH_WATER_MARK
        assert [receive(inbox) for _ in range(sent)] == [(0, number) for number in range(sent)]
        assert not outbox.is_full(1)
        assert inbox.receive() is None


def test_calls_and_sockets_take_turns(inbox):
    with closing(Outbox(2, {1: inbox.address})) as outbox:
        for number in range(3):
            outbox.offer(1, number)
        inbox.server.apply(0, ENCODE((1, [0, 1, 2])))
        began = time.monotonic()
        inbox.wait(30)
        assert time.monotonic() - began < 10
        assert [receive(inbox) for _ in range(6)] == [(host, number) for number in range(3) for host in (2, 0)]
