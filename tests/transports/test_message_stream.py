"""Receiving from a local socket without polling it first."""

import socket

from rayrdma.transports.local_socket import LAST, MORE, MessageStream


def test_only_a_complete_message_is_received():
    sender, receiver = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with sender, receiver:
        stream = MessageStream(receiver)
        assert stream.receive() is None
        sender.send(MORE + b"a")
        assert stream.receive() is None
        for piece in MORE + b"b", LAST + b"c", LAST + b"d", MORE + b"cut off":
            sender.send(piece)
        sender.close()
        assert [stream.receive() for _ in range(3)] == [b"abc", b"d", b""]
    assert stream.receive() == b""
