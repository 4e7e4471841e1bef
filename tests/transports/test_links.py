"""Frames between hosts, over both carriers."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
import zmq
from zmq.utils.monitor import recv_monitor_message

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Record
from rayrdma.transports.guard import admit
from rayrdma.transports.links import HIGH_WATER_MARK, MAX_FRAME_BYTES, Frame, Inbox, Outbox, await_links
from rayrdma.transports.sockets import new_key

KEYS = {process: new_key() for process in (3, 7, 8)}


class Note(Record, frozen=True):
    text: str


@pytest.fixture(params=["ipc", "127.0.0.1", "[::1]"])
def endpoint(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return f"ipc://{tmp_path}/inbox" if request.param == "ipc" else f"tcp://{request.param}:*"


@pytest.fixture(scope="module", autouse=True)
def known() -> None:
    admit({process: f"|{zmq.curve_public(key.encode()).decode()}" for process, key in KEYS.items()})


@pytest.fixture
def pair(endpoint: str) -> Iterator[tuple[Inbox, Outbox]]:
    inbox = Inbox(endpoint)
    outbox = Outbox(7, {0: inbox.address}, KEYS[7])
    yield inbox, outbox
    outbox.close()
    inbox.close()


def next_of(inbox: Inbox) -> Frame:
    while (frame := inbox.receive()) is None:
        inbox.wait(1)
    return frame


def text(frame: Frame) -> str:
    return msgspec.msgpack.decode(frame.body, type=Note).text


def test_frames_arrive_in_order_with_their_sender(pair: tuple[Inbox, Outbox]) -> None:
    inbox, outbox = pair
    for number in range(100):
        assert outbox.offer(0, Note(str(number)))
    got = [next_of(inbox) for _ in range(100)]
    assert [(frame.host, text(frame)) for frame in got] == [(7, str(number)) for number in range(100)]


def test_a_link_that_does_not_come_up_is_named_without_its_key(pair: tuple[Inbox, Outbox], monkeypatch) -> None:
    monkeypatch.setattr("rayrdma.transports.links.LINK_TIMEOUT_S", 0.01)
    with pytest.raises(EnvironmentProblem, match=r"^the link with the actor at [^|]* did not come up"):
        await_links(*pair)


def test_on_a_network_the_sender_is_who_holds_the_key() -> None:
    """Who says that he is somebody else is not heard; and who has no key of the run does not get in at all."""
    inbox = Inbox("tcp://127.0.0.1:*")
    with inbox._socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_FAILED_AUTH) as refused:
        refused.set(zmq.RCVTIMEO, 30_000)
        stranger = Outbox(3, {0: inbox.address}, new_key())
        stranger.offer(0, Note("let me in"))
        recv_monitor_message(refused)
        inbox._socket.disable_monitor()
    liar, honest = Outbox(3, {0: inbox.address}, KEYS[7]), Outbox(7, {0: inbox.address}, KEYS[7])
    for outbox in (liar, honest):
        outbox.offer(0, Note("I am"))
        assert inbox._socket.poll(30_000)
        inbox._empty = False  # the poll above has taken the socket's signal
        heard = inbox.receive()
        assert (heard and heard.host) == (None if outbox is liar else 7)
    for end in (stranger, liar, honest, inbox):
        end.close()


def test_a_message_that_is_too_long_is_never_taken_in(pair: tuple[Inbox, Outbox]) -> None:
    """Its sender is disconnected, and connects again."""
    inbox, outbox = pair
    outbox._sockets[0].send(b"x" * 2 * MAX_FRAME_BYTES)
    for _ in range(1_000_000):  # what is sent before the new connection stands is lost
        outbox.offer(0, Note("short"))
        inbox.wait(0.001)
        if (envelope := inbox.receive()) is not None:
            assert text(envelope) == "short"
            return
    raise AssertionError("it never came back")


def test_sending_to_one_that_does_not_listen_does_not_block(tmp_path: Path) -> None:
    outbox = Outbox(0, {1: f"ipc://{tmp_path}/nobody"})
    assert sum(outbox.offer(1, Note(str(number))) for number in range(1000)) == HIGH_WATER_MARK
    outbox.close()


def test_a_place_where_nobody_can_listen_is_named(tmp_path: Path) -> None:
    with pytest.raises(EnvironmentProblem, match=r"messages cannot be received at ipc://.*/missing/inbox"):
        Inbox(f"ipc://{tmp_path}/missing/inbox")
