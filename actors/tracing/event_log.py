"""Records the events of a live process, with each value as its receiver or reader gets it."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from rayrdma.laboratory.inputs.event_limit import BYTES_PER_EVENT
from rayrdma.model.operations import map_stored_values
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Record
from rayrdma.model.trace import Decided, Delivered, Event, Issued, Lost, Noted, Responded, Sent, snapshot


def keeps_log(protocol: type[Protocol]) -> bool:
    """Return whether a protocol's processes record their decisions and notes even where there is no trace."""
    return getattr(protocol, "keeps_log", False)


class Recorder:
    """What the processes of one host share in one traced round.

    Attributes:
        used: the size of their traces, in events. A large value counts as several.
    """

    def __init__(self, protocol: type[Protocol], limit: int) -> None:
        self.protocol = protocol
        self.limit = limit
        self.used = 0
        self._messages: dict[bytes, Record] = {}  # the events of a broadcast share one copy

    def copy(self, event: Event) -> Event:
        """Return a copy that the protocol cannot change. What a process stores is a copy already."""
        self.used += 1
        if type(event) is Sent or type(event) is Delivered or type(event) is Lost:
            if (data := self._encode(event.message)) not in self._messages:
                self._messages[data] = snapshot(event.message)
            return replace(event, message=self._messages[data])
        if type(event) is Issued:
            map_stored_values(event.operation, event.argument, self._encode)
        if type(event) is Responded:
            self._encode(event.response)
            return replace(event, response=snapshot(event.response))
        return event

    def _encode(self, value: Any) -> bytes:
        """Return a value's encoding, and count its size."""
        data = ENCODE(value)
        self.used += len(data) // BYTES_PER_EVENT
        return data


class EventLog(list[Event]):
    """The events of one process of a traced round, as long as its host's `Recorder` has space."""

    def __init__(self, recorder: Recorder, process: int) -> None:
        super().__init__()
        self._process = process
        self._recorder = recorder

    def append(self, event: Any) -> None:
        recorder = self._recorder
        # A Byzantine behaviour may have changed its id, which nobody else sees. A loss names the message's sender.
        if event.process != self._process and type(event) is not Lost:
            event = replace(event, process=self._process)
        if recorder.used <= recorder.limit:
            super().append(recorder.copy(event))
        elif keeps_log(recorder.protocol) and isinstance(event, Decided | Noted):  # these are the outcome of a log
            super().append(event)
