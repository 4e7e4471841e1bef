"""Routes the messages of a host's processes: through a queue within the host, and as parcels to other hosts (X1)."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from itertools import count
from time import monotonic
from typing import Any

from rayrdma.actors.host.agenda import Agenda
from rayrdma.actors.host.backlog import CHECK_INTERVAL_BYTES, QUEUE_ENTRY_BYTES, check_backlog
from rayrdma.actors.host.channel import HostChannel, Parcel
from rayrdma.actors.host.faults import HostFaults
from rayrdma.actors.host.network import LiveNetwork
from rayrdma.actors.ledger import Ledger
from rayrdma.laboratory.costs import message_size
from rayrdma.model.protocol import Protocol, read_message
from rayrdma.model.regions import ENCODE, Record
from rayrdma.model.trace import is_immutable, snapshot
from rayrdma.transports.links import Envelope

MAX_RECEIVERS_PER_PARCEL = 8192
MAX_FRAMES_PER_COLLECT = 100
MAX_DELIVERIES_PER_COLLECT = 100_000
"""Further frames stay in their links until these messages are handled, which slows their senders down."""


class Mailbox:
    """The inbox and the outbox of one process. It holds the sender's id, so a behaviour cannot choose another one.

    Attributes:
        missed: the messages that have arrived while the process was down, and whose loss it has yet to record.
        on_loss: set by the process. It is called with the sender, the receiver and the message that a link loses.
    """

    __slots__ = ("_process", "_router", "delivered", "envelopes", "ledger", "missed", "on_loss")
    on_loss: Callable[[int, int, Record], None]

    def __init__(self, router: Router, process: int, ledger: Ledger) -> None:
        self._router = router
        self._process = process
        self.ledger = ledger
        self.delivered = 0
        self.envelopes: deque[Envelope] = deque()
        self.missed: list[Envelope] = []

    def start(self, instance: int) -> None:
        """Do nothing, because a mailbox serves one instance."""

    def receive(self) -> Envelope | None:
        """Return the next message, whose payload is already decoded, or None if there is none."""
        return self.envelopes.popleft() if self.envelopes else None

    def send(self, to: int, instance: int, depth: int, message: Any) -> None:
        """Send a message without blocking."""
        self.ledger.messages += 1
        if to != self._process:
            self.ledger.message_bytes += self._router.send(self._process, to, depth, message)
            return
        self.ledger.message_bytes += message_size(message)
        # The process is taking its turn, so it need not be woken.
        self.envelopes.append(Envelope(0, to, depth, snapshot(message)))
        self.delivered += 1
        self._router.account(1, 0)


class Router:
    """The messages of one host in one instance.

    Args:
        host: the id of this host.
        host_of: the host of each process.

    Attributes:
        mailboxes: those of the local processes that still run. Messages for any other local process are discarded.
        unreceived: returns the messages that the processes have taken from their mailboxes and keep, with the senders.
    """

    def __init__(
        self,
        host: int,
        host_of: Mapping[int, int],
        protocol: type[Protocol],
        channel: HostChannel,
        network: LiveNetwork,
        agenda: Agenda,
        faults: HostFaults,
    ) -> None:
        self._host = host
        self._host_of = host_of
        self._protocol = protocol
        self._network = network
        self._agenda = agenda
        self._faults = faults
        self._has_downtime = bool(faults.downtimes)
        self._holds_messages = bool(network.partitions) or network.links is not None
        self.channel = channel
        self.mailboxes: dict[int, Mailbox] = {}
        self.unreceived: Callable[[], Iterable[tuple[int, Record]]] = list
        # The latest message, which collects receivers for as long as its sender repeats it.
        self._open = -1, 0, b""
        self._receivers: list[int] = []
        self._repeated: Record | None = None  # that message, if it cannot change and so needs no further encoding
        self._held: list[tuple[float, int, int, Envelope]] = []  # by the network
        self._numbers = count()
        self._unchecked_bytes = 0
        self._is_receiving = False  # whether the latest `collect` has found a frame

    def create_mailbox(self, process: int, ledger: Ledger) -> Mailbox:
        """Return a mailbox for a local process."""
        return Mailbox(self, process, ledger)

    def send(self, sender: int, to: int, depth: int, message: Any) -> int:
        """Queue a message, which leaves at the next `flush` or sooner, and return its size in bytes."""
        sent = sender, depth, self._open[2] if message is self._repeated else ENCODE(message)
        if sent != self._open or len(self._receivers) == MAX_RECEIVERS_PER_PARCEL:
            self._dispatch()
            self._open, self._repeated = sent, None
        elif len(self._receivers) == 1 and is_immutable(message):
            self._repeated = message
        self._receivers.append(to)
        return len(sent[2])

    def flush(self) -> None:
        """Pass all queued messages on, as far as the links take them."""
        self._dispatch()
        if self.channel.unsent:
            self.channel.flush()

    def _dispatch(self) -> None:
        """Split the latest message into one parcel per host."""
        if not self._receivers:
            return
        sender, depth, payload = self._open
        by_host = defaultdict(list)
        for receiver in self._receivers:
            by_host[self._host_of[receiver]].append(receiver)
        self._receivers = []
        for host, receivers in by_host.items():
            self._pass_on(host, Parcel(sender, receivers, depth, payload))

    def _pass_on(self, host: int, parcel: Parcel) -> None:
        if host == self._host:
            self._deliver(parcel)
        else:
            self.account(1, len(parcel.payload))
            self.channel.post(host, parcel)

    def collect(self, now: float) -> None:
        """Deliver the messages that have arrived from other hosts, and those that need no longer be held."""
        if self._held:
            self._release(now)
        left = MAX_DELIVERIES_PER_COLLECT
        # After a lull, a lone process handles its message before the costly search for another one. From then on it
        # must take frames in batches, or it would fall behind its senders for good.
        frames = max(len(self.mailboxes), MAX_FRAMES_PER_COLLECT if self._is_receiving else 1)
        self._is_receiving = False
        for _ in range(frames):
            if left <= 0 or (arrived := self.channel.receive()) is None:
                return
            self._is_receiving = True
            host, parcels = arrived
            for parcel in parcels:
                left -= len(parcel.receivers)
                if self._host_of.get(parcel.sender) == host:
                    self._deliver(parcel)

    def _release(self, now: float) -> None:
        """Deliver the held messages that are due."""
        while self._held and self._held[0][0] <= now:
            _, _, receiver, envelope = heappop(self._held)
            self._put(envelope, (receiver,))

    @property
    def is_holding(self) -> bool:
        """Whether the network or a full link is holding back a message."""
        return bool(self._held or self.channel.unsent)

    @property
    def next_release(self) -> float:
        """The monotonic time at which the next held message is due, or infinity."""
        return self._held[0][0] if self._held else math.inf

    def _deliver(self, parcel: Parcel) -> None:
        message: Any = read_message(self._protocol, parcel.payload)
        if message is None:  # no boundary lets such a message pass, so it did not come from a process of this run
            return None
        if len(parcel.receivers) > 1 and not is_immutable(message):
            # A receiver that modified a shared message would change what the sender has told the others.
            for position, receiver in enumerate(parcel.receivers):
                if receiver in self.mailboxes:
                    arrivals = parcel.arrivals and parcel.arrivals[position : position + 1]
                    self._deliver(Parcel(parcel.sender, [receiver], parcel.depth, parcel.payload, arrivals=arrivals))
            return None
        self.account(len(parcel.receivers), len(parcel.payload))
        envelope = Envelope(0, parcel.sender, parcel.depth, message)
        if self._holds_messages:
            return self._hold(envelope, parcel)
        return self._put(envelope, parcel.receivers)

    def _hold(self, envelope: Envelope, parcel: Parcel) -> None:
        """Hold a message for each of its receivers that the network delays it for."""
        for receiver in filter(self.mailboxes.__contains__, parcel.receivers):
            if delay := self._network.partition_delay_s(f"p{parcel.sender}", f"p{receiver}"):
                heappush(self._held, (monotonic() + delay, next(self._numbers), receiver, envelope))
            else:
                self._put(envelope, (receiver,))

    def _put(self, envelope: Envelope, receivers: Sequence[int]) -> None:
        if self._has_downtime:
            receivers = [receiver for receiver in receivers if not self._misses(receiver, envelope)]
        ready = self._agenda.ready
        for receiver in receivers:
            if (mailbox := self.mailboxes.get(receiver)) is not None:
                mailbox.envelopes.append(envelope)
                ready[receiver] = None
                mailbox.delivered += 1

    def _misses(self, receiver: int, envelope: Envelope) -> bool:
        """If a process is down, lose a message to it and return True."""
        if not self._faults.is_down(receiver) or (mailbox := self.mailboxes.get(receiver)) is None:
            return False
        mailbox.missed.append(envelope)
        self._agenda.wake(receiver)
        return True

    def account(self, receivers: int, payload_bytes: int) -> None:
        """Record that a message is queued, and check the backlog when that is due."""
        self._unchecked_bytes += payload_bytes + QUEUE_ENTRY_BYTES * receivers
        if self._unchecked_bytes > CHECK_INTERVAL_BYTES:
            self._unchecked_bytes = 0
            check_backlog(self._queued())

    def _queued(self) -> Iterator[tuple[int, object]]:
        yield from self.unreceived()
        yield from ((envelope.sender, envelope.payload) for *_, envelope in self._held)
        for mailbox in self.mailboxes.values():
            yield from ((envelope.sender, envelope.payload) for envelope in mailbox.envelopes)
        yield from self.channel.unsent_messages()
