"""Sends and receives packets without blocking, and without releasing the GIL.

A socket's own methods release it. With many calling threads, getting it back costs far more than the system call.
Both functions raise BlockingIOError if they would block, and otherwise fail as a socket's methods do.
"""

from socket import socket

def send_packet(end: socket, packet: bytes, /) -> int:
    """Send one packet, and return its size."""

def receive_packet(end: socket, /) -> bytes:
    """Return one packet of up to 128 KiB, or empty bytes if the peer is gone."""
