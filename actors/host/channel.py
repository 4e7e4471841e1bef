"""Reliable, ordered delivery of parcels between the hosts of a run, one protocol instance at a time (X5)."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterator
from time import monotonic
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import MALFORMED_DATA_ERRORS
from rayrdma.transports.links import Inbox, Outbox

BUNDLE_BYTES = 65_536
"""A bundle ends with the parcel that takes it past this size, and a longer message travels in pieces of this size.

Frames therefore stay small, which bounds the bytes that a link queues.
"""
MAX_UNSENT_BYTES = 1 << 22
"""A process gets no turn while a full link holds back more than this of its messages."""
STALL_TIMEOUT_S = 1.0
"""A link that has taken nothing for so long holds back no sender, or a paused or Byzantine host could block all."""
PARCEL_OVERHEAD_BYTES, RECEIVER_BYTES, ARRIVAL_BYTES = 24, 5, 9


class Parcel(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """One encoded message for some processes of one host, with its causal depth.

    On a link, a parcel that ``continues`` holds only a piece of its message, and the next parcel has the next piece.
    In a run with `Links`, ``arrivals`` has the time at which it reaches each receiver, in ms since the round began.
    """

    sender: Annotated[int, msgspec.Meta(ge=0)]
    receivers: list[int]
    depth: int
    payload: bytes
    continues: bool = False
    arrivals: list[float] | None = None


class Bundle(msgspec.Struct, frozen=True, array_like=True):
    """The body of a frame. ``number`` counts the bundles of one link in one instance, from 0."""

    instance: int
    number: int
    parcels: list[Parcel]


_decode_bundle = msgspec.msgpack.Decoder(Bundle).decode


class HostChannel:
    """One host's links to all the others.

    Attributes:
        unsent: for each host, the parcels that its link has not taken yet, if any, with bounds on their sizes.
        unsent_bytes: the size of those parcels, by their sender and host.
        gone: the hosts that have left the round or are lost. Their parcels are discarded. Any thread may replace it.
        sent, received: the number of frames in this instance, by the host at the other end.
        empty_polls: how often `receive` has found no frame.
    """

    def __init__(self, inbox: Inbox, outbox: Outbox) -> None:
        self.inbox = inbox
        self._outbox = outbox
        self._arrived: defaultdict[int, deque[tuple[int, Bundle]]] = defaultdict(deque)  # by instance
        self.empty_polls = 0
        self._refusing: set[int] = set()  # the hosts whose links were full at the last attempt
        self.start(0, ())

    def start(self, instance: int, gone: Collection[int]) -> None:
        """Switch to an instance, and discard what is left of earlier ones."""
        self._instance = instance
        self.gone = gone
        self.unsent: defaultdict[int, deque[tuple[Parcel, int]]] = defaultdict(deque)
        self.unsent_bytes: defaultdict[tuple[int, int], int] = defaultdict(int)
        self._sent_at = dict.fromkeys(self._outbox.addresses, monotonic())
        self.sent = defaultdict(int, dict.fromkeys(self._outbox.addresses, 0))
        self.received = self.sent.copy()
        self._pieces: defaultdict[int, list[bytes]] = defaultdict(list)  # of each host's incomplete message
        for earlier in [each for each in self._arrived if each < instance]:
            del self._arrived[earlier]

    def post(self, host: int, parcel: Parcel) -> None:
        """Queue a parcel for `flush`."""
        for piece in (parcel,) if len(parcel.payload) <= BUNDLE_BYTES else _split(parcel):
            size = PARCEL_OVERHEAD_BYTES + RECEIVER_BYTES * len(piece.receivers) + len(piece.payload)
            if piece.arrivals:
                size += ARRIVAL_BYTES * len(piece.arrivals)
            self.unsent[host].append((piece, size))
            self.unsent_bytes[parcel.sender, host] += size

    def unsent_messages(self) -> Iterator[tuple[int, object]]:
        """Yield the sender and the whole payload of each message that a link has not taken completely."""
        for queue in self.unsent.values():
            for parcel, _ in queue:
                if not parcel.continues:
                    payload: Any = parcel.payload
                    yield parcel.sender, payload.obj if isinstance(payload, memoryview) else payload

    def holds_back(self, sender: int) -> bool:
        """Return whether a process must wait for a full link."""
        return bool(self.unsent) and any(
            self.unsent_bytes[sender, host] > MAX_UNSENT_BYTES and monotonic() < self._sent_at[host] + STALL_TIMEOUT_S
            for host in self.unsent
        )

    def flush(self) -> None:
        """Send as many of the queued parcels as the links take."""
        for host, queue in [*self.unsent.items()]:
            while queue and self._send_bundle(host, queue):
                pass
            if not queue:
                del self.unsent[host]

    def _send_bundle(self, host: int, queue: deque[tuple[Parcel, int]]) -> bool:
        # A busy receiver leaves its link full for many flushes, and each would pack and encode a bundle in vain.
        if host in self._refusing and host not in self.gone and self._outbox.is_full(host):
            return False
        parcels = []
        size = 0
        for parcel, parcel_size in queue:
            parcels.append(parcel)
            size += parcel_size
            if size > BUNDLE_BYTES:
                break
        if host not in self.gone and not self._outbox.offer(host, Bundle(self._instance, self.sent[host], parcels)):
            self._refusing.add(host)
            return False
        self._refusing.discard(host)
        self.sent[host] += 1
        self._sent_at[host] = monotonic()
        for parcel in parcels:
            self.unsent_bytes[parcel.sender, host] -= queue.popleft()[1]
        return True

    @property
    def has_early_parcels(self) -> bool:
        """Whether `receive` still has parcels that came before their instance began, which no socket signals."""
        return bool(self._arrived[self._instance])

    def receive(self) -> tuple[int, list[Parcel]] | None:
        """Return the next parcels of this instance with the host that sent them, or None if there are none.

        Raises:
            EnvironmentProblem: a connection was reset, and has lost a frame.
        """
        arrived = self._arrived[self._instance]
        while not arrived:
            if (frame := self.inbox.receive()) is None:
                self.empty_polls += 1
                return None
            try:
                bundle = _decode_bundle(frame.body)
            except MALFORMED_DATA_ERRORS:
                continue
            if bundle.instance >= self._instance:  # other hosts may be ahead of one that was paused
                self._arrived[bundle.instance].append((frame.host, bundle))
        host, bundle = arrived.popleft()
        if bundle.number != self.received[host]:
            raise EnvironmentProblem(
                f"the connection from the actor of p{host} was reset and has lost messages; check the network, and "
                "run again"
            )
        self.received[host] += 1
        return host, self._join(self._pieces[host], bundle.parcels)

    @staticmethod
    def _join(pieces: list[bytes], parcels: list[Parcel]) -> list[Parcel]:
        """Return the messages that these parcels complete, and keep the rest in ``pieces``."""
        whole = []
        for parcel in parcels:
            if parcel.continues:
                pieces.append(parcel.payload)
            elif pieces:
                whole.append(replace(parcel, payload=b"".join([*pieces, parcel.payload])))
                pieces.clear()
            else:
                whole.append(parcel)
        return whole


def _split(parcel: Parcel) -> Iterator[Parcel]:
    """Yield the pieces of a long message. They are views, so the links of a broadcast share one copy."""
    payload: Any = memoryview(parcel.payload)
    for start in range(0, len(payload), BUNDLE_BYTES):
        end = start + BUNDLE_BYTES
        if end < len(payload):
            yield Parcel(parcel.sender, [], parcel.depth, payload[start:end], continues=True)
        else:
            yield replace(parcel, payload=payload[start:])
