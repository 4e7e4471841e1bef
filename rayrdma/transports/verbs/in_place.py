"""Operations on registers in the in-place layout, where a read is one RDMA READ and a write is one RDMA WRITE.

This layout is for regions with at most one writer at a time. A register is stored as a *record*: its value, a write
number and checksums. A read is *torn* if the checksums do not match. The *agent* is the thread on the memory's host
that grants and revokes access, by issuing RDMA remote keys.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any

from rayrdma.model.outcomes import ACK, NAK, Nak, Outcome
from rayrdma.transports.connection import Pending

from .device import PUT
from .exchange import Steps, VerbsExchange
from .handshake import Recall, Settle
from .layout import PACKET_BYTES, TORN, WORD_BYTES, InPlace
from .lines import DONE, MAX_CHAINED_REQUESTS, REFUSED, LocalRange, OutcomeUnknown, Requests, Side

MAX_TORN_READS = 8
"""How many times a torn register is read before the process asks the memory's agent for its value."""
Read = Generator[None, Any, bytes | Nak | None]
Make = Callable[[int], Requests]
"""A function that builds a list of work requests for a given remote key."""


def settle(exchange: VerbsExchange, side: Side, register: int) -> Read:
    """Ask the memory's agent for the value of a register that stays torn. Return NAK without read permission."""
    reply = yield from exchange.ask(Settle(side.region.name, register))
    return reply.value if exchange.current and side.keys.read else NAK


class InPlaceOperations:
    """One process's operations on one region in the in-place layout."""

    def __init__(self, exchange: VerbsExchange, side: Side, layout: InPlace) -> None:
        self._exchange = exchange
        self._side = side
        self._layout = layout
        self._number = exchange.port.first_number

    def _record(self, data: bytes) -> bytes:
        """Encode a value as a record with a new write number, so that it differs from earlier writes of that value."""
        self._number = self._number + 1 & 0xFFFF_FFFF
        return self._layout.record(data, self._number)

    def read(self, register: int) -> Any | Pending:
        """Start reading a register, and return its value or ``PENDING``. The fast path needs no generator."""
        exchange, side = self._exchange, self._side
        key = side.keys.read
        if key and not exchange.reading.broken:
            stride = self._layout.stride
            requests = side.get(exchange.local(exchange.room, stride), register * stride, key)
            return exchange.attempt(exchange.reading, requests, partial(self._seen, register))
        return exchange.begin(self._read_value(register))

    def _seen(self, register: int, outcome: int) -> Any | Pending:
        layout, exchange = self._layout, self._exchange
        if outcome == DONE:
            value = layout.value(exchange.got(layout.stride))
            if value is not TORN:
                return self._side.region.value_of(value)
        return exchange.begin(self._read_value(register, None if outcome == DONE else outcome))

    def _read_value(self, register: int, outcome: int | None = None) -> Steps:
        return self._side.region.value_of((yield from self.look(register, outcome)))

    def look(self, register: int, outcome: int | None = None) -> Read:
        """Read a register's bytes, retrying if they are torn. ``outcome`` is that of a failed first attempt, if any."""
        exchange, side, layout = self._exchange, self._side, self._layout
        for _ in range(MAX_TORN_READS):
            if not (yield from exchange.get(side, register * layout.stride, layout.stride, outcome)):
                return NAK
            outcome = None
            value = layout.value(exchange.got(layout.stride))
            if value is not TORN:
                return value
        return (yield from settle(exchange, side, register))

    def read_range(self, first: int, count: int) -> Generator[None, Any, list[bytes | None] | Nak]:
        """Read a range of registers with one READ, and reread those that are torn. This is not a snapshot."""
        layout, stride = self._layout, self._layout.stride
        if not (yield from self._exchange.get(self._side, first * stride, count * stride)):
            return NAK
        records = self._exchange.got(count * stride)
        values: list[bytes | None] = []
        for position in range(count):
            value = layout.value(records[position * stride : (position + 1) * stride])
            whole = (yield from self.look(first + position)) if value is TORN else value
            if whole is NAK:
                return NAK
            values.append(whole)
        return values

    def write(self, register: int, data: bytes) -> Outcome | Pending:
        """Start writing a register, and return the outcome or ``PENDING``. The fast path needs no generator."""
        exchange, side, line = self._exchange, self._side, self._side.line
        record = self._record(data)
        length = len(record)
        exchange.bytes[:length] = record
        local, offset = exchange.local(0, length), register * self._layout.stride
        key = side.keys.write
        if key and not line.broken:
            written = partial(self._written, register, record, local, offset, side.keys.write_grant)
            return exchange.attempt(line, side.put(local, offset, key), written)
        return exchange.begin(self._write(register, [record], self._make(local, offset), 0, None))

    def _make(self, local: LocalRange, offset: int) -> Make:
        return lambda key: self._side.put(local, offset, key)

    def _written(self, register: int, record: bytes, local: LocalRange, offset: int, grant: int, outcome: int) -> Any:
        if outcome == DONE:
            return ACK
        return self._exchange.begin(self._write(register, [record], self._make(local, offset), grant, outcome))

    def write_range(self, first: int, values: Sequence[bytes]) -> Generator[None, Any, Outcome]:
        """Write consecutive registers with lists of WRITEs, each of which holds as many records as fit in a packet.

        The queue pair preserves their order, so the completion of the last WRITE implies that of all.
        """
        exchange, stride = self._exchange, self._layout.stride
        together = PACKET_BYTES // stride
        for start in range(0, len(values), together * MAX_CHAINED_REQUESTS):
            records = [self._record(data) for data in values[start : start + together * MAX_CHAINED_REQUESTS]]
            size = len(records) * stride
            exchange.bytes[exchange.room : exchange.room + size] = b"".join(one.ljust(stride, b"\0") for one in records)
            stretches = [
                (exchange.local(exchange.room + at, min(together * stride, size - at)), at)
                for at in range(0, size, together * stride)
            ]
            base = (first + start) * stride
            make = partial(self._side.chain, PUT, [(local, base + at) for local, at in stretches])
            if (yield from self._write(first + start, records, make, 0, None)) is NAK:
                return NAK
        return ACK

    def _write(
        self, first: int, records: Sequence[bytes], make: Make, grant: int, outcome: int | None
    ) -> Generator[None, Any, Outcome]:
        """Write records, retrying until the write is known to have taken effect (ACK) or to be forbidden (NAK).

        Args:
            first, records: the first register and the records that the work requests from ``make`` write.
            grant, outcome: the grant and the outcome of a failed first attempt. ``outcome`` is None if there was none.
        """
        exchange, side = self._exchange, self._side
        while True:
            if outcome is None and not (grant := (yield from exchange.ready(side.line, side, "write"))):
                return NAK
            done, doubtful = yield from self._put(make, grant, outcome)
            if done == DONE or (doubtful and (yield from self._stood(first, records, grant))):
                return ACK
            if done == REFUSED:
                return NAK
            outcome = None

    def _put(self, make: Make, grant: int, outcome: int | None = None) -> Generator[None, Any, tuple[int | None, bool]]:
        """Post a WRITE, and retry it only while ``grant`` lasts.

        While it lasts, no other process can have written, so repeating a write that may have taken effect is safe.

        Returns:
            The outcome, which is `DONE`, `REFUSED`, or None if the grant has ended; and whether an attempt with an
            unknown outcome may have taken effect.
        """
        side, doubtful = self._side, False
        while True:
            try:
                done = yield from self._exchange.carry_out(side.line, side, "write", make, outcome, pinned=True)
            except OutcomeUnknown:
                outcome, doubtful = None, True
                if side.keys.write_grant != grant:
                    return None, True
            else:
                return done, doubtful

    def _stood(self, first: int, records: Sequence[bytes], grant: int) -> Generator[None, Any, bool]:
        """Return whether the registers held exactly these records at the moment when ``grant`` ended."""
        for register, record in enumerate(records, first):
            if (yield from self._left(register, grant)) != record:
                return False
        return True

    def _left(self, register: int, grant: int) -> Generator[None, Any, bytes | None]:
        """Ask the agent for the record that a register held when ``grant`` ended, before others could write."""
        reply = yield from self._exchange.ask(Recall(self._side.region.name, register, grant))
        return reply.value

    def compare_and_swap(self, register: int, expected: Any, new: Any) -> Any | Pending:
        """Start writing a register if its value equals ``expected``. Return the old value, or ``PENDING``."""
        return self._exchange.begin(self._compare_and_swap(register, expected, self._side.region.encode(new)))

    def _compare_and_swap(self, register: int, expected: Any, data: bytes) -> Steps:
        """Read, compare and write under one grant. That is atomic: no other process can write while it lasts."""
        exchange, side, layout = self._exchange, self._side, self._layout
        while True:
            grant = yield from exchange.ready(side.line, side, "swap")
            if not grant:
                return NAK
            held = side.region.value_of((yield from self.look(register)))
            if held is NAK:
                return NAK
            if side.keys.write_grant != grant:
                continue
            if held == expected:
                record, offset = self._record(data), register * layout.stride
            else:
                # Nothing to change, but write the region's spare word to prove that the grant outlasted the read.
                record, offset = bytes(WORD_BYTES), layout.spare
            exchange.bytes[: len(record)] = record
            done, doubtful = yield from self._put(self._make(exchange.local(0, len(record)), offset), grant)
            if done == DONE or (doubtful and held == expected and (yield from self._left(register, grant)) == record):
                return held
            if done == REFUSED:
                return NAK
