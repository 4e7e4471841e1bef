"""Receiving from a local socket without polling it first."""

import random
import socket

import msgspec
import pytest

from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.serving import ClientRequest
from rayrdma.model.regions import ENCODE, MIN_TAIL_BYTES
from rayrdma.transports.message_stream import HEAD, LAST, MORE, MessageStream, decode_message, encode_message


@pytest.fixture
def ends():
    sender, receiver = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with sender, receiver:
        sender.setblocking(False)
        yield sender, receiver


@pytest.mark.parametrize("unfinished", [[MORE], [HEAD], [HEAD, MORE]])
def test_only_a_complete_message_is_received(ends, unfinished):
    sender, receiver = ends
    stream = MessageStream(receiver)
    assert stream.receive() is None
    sender.send(MORE + b"a")
    assert stream.receive() is None
    for piece in MORE + b"b", LAST + b"c", LAST + b"d", *(flag + b"cut off" for flag in unfinished):
        sender.send(piece)
    sender.close()
    assert [stream.receive() for _ in range(3)] == [b"abc", b"d", b""]
    receiver.close()
    assert stream.receive() == b""


@pytest.mark.parametrize("method", ["add", "a" * 200_000], ids=["short", "long"])
def test_large_arguments_travel_as_a_tail_that_decoding_does_not_copy(ends, method):
    sender, receiver = map(MessageStream, ends)
    for size in 0, MIN_TAIL_BYTES - 1, MIN_TAIL_BYTES, 1_000_000, 10:
        request = ClientRequest(7, Command(1, 2, 2, method, random.Random(size).randbytes(size)))
        sender.send(sent := encode_message(request))
        while (message := receiver.receive()) is None:
            sender.flush()
        decoded = decode_message(msgspec.msgpack.Decoder(ClientRequest).decode, message)
        assert (decoded, bytes(message)) == (request, ENCODE(request))
        if size >= MIN_TAIL_BYTES:
            assert sent.tail is request.request.arguments
            assert decoded.request.arguments is message.tail


def test_a_long_message_is_read_in_turns(ends):
    sender, receiver = ends
    for flag in MORE, MORE, MORE, MORE, LAST:
        sender.send(flag + b"a")
    stream = MessageStream(receiver, max_pieces=2)
    assert [stream.receive() for _ in range(3)] == [None, None, b"aaaaa"]
