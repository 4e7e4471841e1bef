"""Messages between processes, over both carriers."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
import zmq
from zmq.utils.monitor import recv_monitor_message

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import Record
from rayrdma.transports.guard import admit
from rayrdma.transports.links import MAX_EARLY_MESSAGES, MAX_INSTANCES_AHEAD, MESSAGE_BYTES, Envelope, Inbox, Outbox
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
    inbox = Inbox(endpoint, 8)
    outbox = Outbox(7, {0: inbox.address}, KEYS[7])
    yield inbox, outbox
    outbox.close()
    inbox.close()


def next_of(inbox: Inbox) -> Envelope:
    while (envelope := inbox.receive()) is None:
        inbox.wait(1)
    return envelope


def text(envelope: Envelope) -> str:
    return msgspec.msgpack.decode(envelope.payload, type=Note).text


def test_messages_arrive_in_order_with_their_sender_and_depth(pair: tuple[Inbox, Outbox]) -> None:
    inbox, outbox = pair
    inbox.start(1)
    for number in range(100):
        outbox.send(0, 1, number, Note(str(number)))
    got = [next_of(inbox) for _ in range(100)]
    assert [(envelope.sender, envelope.depth, text(envelope)) for envelope in got] == [
        (7, number, str(number)) for number in range(100)
    ]


def test_messages_of_later_instances_are_kept_and_of_earlier_ones_dropped(pair: tuple[Inbox, Outbox]) -> None:
    inbox, outbox = pair
    inbox.start(2)
    for instance in (1, 3, 2):
        outbox.send(0, instance, 0, Note(f"of {instance}"))
    assert text(next_of(inbox)) == "of 2"
    assert inbox.receive() is None
    inbox.start(3)
    assert text(next_of(inbox)) == "of 3"


def test_a_flood_of_later_messages_takes_so_much_and_no_more(pair: tuple[Inbox, Outbox]) -> None:
    """What one sender says for later instances has an end, and leaves room for the others."""
    inbox, flooder = pair
    other = Outbox(3, {0: inbox.address}, KEYS[3])
    stranger = Outbox(8, {0: inbox.address}, KEYS[8])
    inbox.start(1)
    for number in range(2 * MAX_EARLY_MESSAGES):
        flooder.send(0, 2, 0, Note(str(number)))
    for instance in (1 + MAX_INSTANCES_AHEAD, 2 + MAX_INSTANCES_AHEAD, 10**15):
        flooder.send(0, instance, 0, Note("late"))
    stranger.send(0, 1, 0, Note("from nobody"))
    other.send(0, 2, 0, Note("mine"))
    for sender in (flooder, stranger, other):
        sender.send(0, 1, 0, Note("last"))  # of each sender all that came before has been read then
    heard = [next_of(inbox).sender for _ in range(2)]
    assert sorted(heard) == [3, 7]
    inbox.start(2)
    kept = []
    while (envelope := inbox.receive()) is not None:
        kept.append((envelope.sender, text(envelope)))
    assert sorted(kept) == sorted([(7, str(number)) for number in range(MAX_EARLY_MESSAGES)] + [(3, "mine")])
    inbox.start(1 + MAX_INSTANCES_AHEAD)
    assert text(next_of(inbox)) == "late"
    inbox.start(2 + MAX_INSTANCES_AHEAD)
    assert inbox.receive() is None
    for sender in (other, stranger):
        sender.close()


def test_on_a_network_the_sender_is_who_holds_the_key() -> None:
    """Who says that he is somebody else is not heard; and who has no key of the run does not get in at all."""
    inbox = Inbox("tcp://127.0.0.1:*", 8)
    inbox.start(1)
    with inbox._socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_FAILED_AUTH) as refused:
        refused.set(zmq.RCVTIMEO, 30_000)
        stranger = Outbox(3, {0: inbox.address}, new_key())
        stranger.send(0, 1, 0, Note("let me in"))
        recv_monitor_message(refused)
        inbox._socket.disable_monitor()
    liar, honest = Outbox(3, {0: inbox.address}, KEYS[7]), Outbox(7, {0: inbox.address}, KEYS[7])
    for outbox in (liar, honest):
        outbox.send(0, 1, 0, Note("I am"))
        assert inbox._socket.poll(30_000)
        heard = inbox._read()
        assert (heard and heard.sender) == (None if outbox is liar else 7)
    for end in (stranger, liar, honest, inbox):
        end.close()


def test_a_message_that_is_too_long_is_never_taken_in(pair: tuple[Inbox, Outbox]) -> None:
    """Its sender is disconnected, and connects again."""
    inbox, outbox = pair
    inbox.start(1)
    outbox._sockets[0].send(b"x" * 2 * MESSAGE_BYTES)
    for number in range(1_000_000):  # what is sent before the new connection stands is lost
        outbox.send(0, 1, number, Note("short"))
        inbox.wait(0.001)
        if (envelope := inbox.receive()) is not None:
            assert text(envelope) == "short"
            return
    raise AssertionError("it never came back")


def test_who_would_send_one_is_told(pair: tuple[Inbox, Outbox]) -> None:
    _, outbox = pair
    with pytest.raises(UsageError, match=r"a message of \d+ bytes is too long; the limit is 65536 bytes"):
        outbox.send(0, 1, 0, Note("x" * MESSAGE_BYTES))


def test_sending_to_one_that_does_not_listen_does_not_block(tmp_path: Path) -> None:
    outbox = Outbox(0, {1: f"ipc://{tmp_path}/nobody"})
    for number in range(1000):
        outbox.send(1, 1, 0, Note(str(number)))
    outbox.close()


def test_a_place_where_nobody_can_listen_is_named(tmp_path: Path) -> None:
    with pytest.raises(EnvironmentProblem, match=r"messages cannot be received at ipc://.*/missing/inbox"):
        Inbox(f"ipc://{tmp_path}/missing/inbox", 2)
