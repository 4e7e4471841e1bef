"""Records the events of a live process, with each value as its receiver or reader gets it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from rayrdma.laboratory.inputs.event_limit import BYTES_PER_EVENT
from rayrdma.model.operations import COMPARE_AND_SWAP, map_stored_values
from rayrdma.model.protocol import Protocol, read_message
from rayrdma.model.regions import ENCODE, Record, Region
from rayrdma.model.trace import Decided, Delivered, Event, Issued, Noted, Responded, Sent, snapshot


def keeps_log(protocol: type[Protocol]) -> bool:
    """Return whether a protocol's processes record their decisions and notes even where there is no trace."""
    return getattr(protocol, "keeps_log", False)


class Recorder:
    """What the processes of one host share in one traced round.

    Attributes:
        used: the size of their traces, in events. A large value counts as several.
    """

    def __init__(self, protocol: type[Protocol], regions: Mapping[str, Region], limit: int) -> None:
        self.protocol = protocol
        self.limit = limit
        self.used = 0
        self._regions = regions
        self._messages: dict[bytes, Record | None] = {}

    def copy(self, event: Event) -> Event | None:
        """Return a copy that the protocol cannot change, or None for a message that no process can decode."""
        self.used += 1
        if type(event) is Sent or type(event) is Delivered:
            message = self._decode_message(self._encode(event.message))
            return None if message is None else replace(event, message=message)
        if type(event) is Issued:
            return replace(event, argument=self._stored_argument(event))
        if type(event) is Responded:
            self._encode(event.response)
            return replace(event, response=snapshot(event.response))
        return event

    def _encode(self, value: Any) -> bytes:
        data = ENCODE(value)
        self.used += len(data) // BYTES_PER_EVENT
        return data

    def _decode_message(self, data: bytes) -> Record | None:
        if data not in self._messages:
            self._messages[data] = read_message(self.protocol, data)
        return self._messages[data]

    def _stored_argument(self, event: Issued) -> Any:
        def stored(value: Any) -> Any:
            return self._regions[event.region].value_of(self._encode(value))

        argument = map_stored_values(event.operation, event.argument, stored)
        # A malformed expected value would read as None, but it does not match an empty register.
        if event.operation is COMPARE_AND_SWAP and (expected := stored(argument[0])) is not None:
            return expected, argument[1]
        return argument


class EventLog(list[Event]):
    """The events of one process of a traced round, as long as its host's `Recorder` has space."""

    def __init__(self, recorder: Recorder, process: int) -> None:
        super().__init__()
        self._process = process
        self._recorder = recorder

    def append(self, event: Any) -> None:
        recorder = self._recorder
        if event.process != self._process:  # a Byzantine behaviour has changed its id, which nobody else sees
            event = replace(event, process=self._process)
        if recorder.used <= recorder.limit:
            if (copy := recorder.copy(event)) is not None:
                super().append(copy)
        elif keeps_log(recorder.protocol) and isinstance(event, Decided | Noted):  # these are the outcome of a log
            super().append(event)
