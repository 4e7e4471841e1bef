"""Routes the messages of a run that has `Links`.

The sender's host asks the `LinkModel` when a message arrives, and passes it on at once with that time. The receiver's
host holds it until then, so a message that is in flight outlives its sender. A lost message never leaves its host, and
so is in none of the counts of frames that prove a round to be at rest.
"""

from __future__ import annotations

from heapq import heappop, heappush
from time import monotonic
from typing import Any

from rayrdma.actors.host.channel import Parcel
from rayrdma.actors.host.router import Mailbox, Router
from rayrdma.actors.ledger import Ledger
from rayrdma.system.process.live_process import SECONDS_PER_MS
from rayrdma.transports.links import Envelope


class LinkMailbox(Mailbox):
    """A mailbox whose messages cross the links."""

    __slots__ = ()
    _router: LinkRouter

    def send(self, to: int, instance: int, depth: int, message: Any) -> None:
        if to == self._process and not self._router.costs_cpu:
            return super().send(to, instance, depth, message)
        size = self._router.send(self._process, to, depth, message)
        self.ledger.messages += 1
        self.ledger.message_bytes += size
        if not self._router.transmit(self._process, size):
            self.on_loss(self._process, to, message)


class LinkRouter(Router):
    """A `Router` that delivers each message at the time that the links give it."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        assert self._network.links is not None
        assert self._network.model is not None
        self._model = self._network.model
        self.costs_cpu = bool(self._network.links.cpu)
        self._arrivals: list[float] = []  # of the latest message, at each of its receivers
        self._at_cpu: set[int] = set()  # the numbers of the held messages that have arrived, and wait for a CPU

    def create_mailbox(self, process: int, ledger: Ledger) -> Mailbox:
        return LinkMailbox(self, process, ledger)

    def transmit(self, sender: int, size: int) -> bool:
        """Put what `send` has just queued on its link. Return False if the link loses it."""
        network, to = self._network, self._receivers[-1]
        extra = network.partition_delay_s(f"p{sender}", f"p{to}") / SECONDS_PER_MS if network.partitions else 0.0
        arrival = self._model.send(sender, to, size, network.to_round_time(monotonic()), extra)
        if arrival is None:
            self._receivers.pop()
        else:
            self._arrivals.append(arrival)
        return arrival is not None

    def _dispatch(self) -> None:
        sender, depth, payload = self._open
        parcels: dict[int, Parcel] = {}
        for receiver, arrival in zip(self._receivers, self._arrivals, strict=True):
            if (parcel := parcels.get(host := self._host_of[receiver])) is None:
                parcel = parcels[host] = Parcel(sender, [], depth, payload, arrivals=[])
            parcel.receivers.append(receiver)
            parcel.arrivals.append(arrival)  # type: ignore[union-attr]
        self._receivers, self._arrivals = [], []
        for host, parcel in parcels.items():
            self._pass_on(host, parcel)

    def _hold(self, envelope: Envelope, parcel: Parcel) -> None:
        for receiver, arrival in zip(parcel.receivers, parcel.arrivals or (), strict=False):
            if receiver in self.mailboxes:
                heappush(self._held, (self._network.to_monotonic(arrival), next(self._numbers), receiver, envelope))

    def _release(self, now: float) -> None:
        while self._held and self._held[0][0] <= now:
            due, number, receiver, envelope = heappop(self._held)
            is_away = receiver not in self.mailboxes or self._faults.is_down(receiver)
            if not self.costs_cpu or number in self._at_cpu or is_away:
                self._at_cpu.discard(number)
                self._put(envelope, (receiver,))
            else:
                # The CPU starts at the modelled arrival. Otherwise a late host would lower its process's capacity.
                handled = self._model.receive(receiver, self._network.to_round_time(due))
                if handled is None:
                    self.mailboxes[receiver].on_loss(envelope.sender, receiver, envelope.payload)  # type: ignore[arg-type]
                    continue
                self._at_cpu.add(number)
                heappush(self._held, (self._network.to_monotonic(handled), number, receiver, envelope))
