"""Sends and receives packets without blocking, and without releasing the GIL.

A socket's own methods release it. With many calling threads, getting it back costs far more than the system call.
Sending and receiving fail as a socket's methods do.
"""

from socket import socket

def send_packet(end: socket, packet: bytes, /) -> int:
    """Send one packet, and return its size. Raise BlockingIOError if the socket's buffer is full."""

def receive_packet(end: socket, /) -> bytes | None:
    """Return one packet of up to 128 KiB, None if none has arrived, or empty bytes if the peer is gone."""

def yield_cpu() -> None:
    """Offer the CPU and the GIL to other threads, between two polls. In Python 3.11, `os.sched_yield` keeps the GIL."""
