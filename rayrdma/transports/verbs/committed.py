"""Operations on registers in the committed layout: a write fills a private slot, then swaps the register's word.

Each register has a 64-bit *word* that either holds a short value itself (*inline*) or points to a *slot*, a buffer with
the value. Each process has two slots per register. A read is *torn* if its checksums do not match. The *agent* is the
thread on the memory's host that grants and revokes access, by issuing RDMA remote keys.
"""

from __future__ import annotations

import secrets
import struct
from collections.abc import Generator, Sequence
from functools import partial
from typing import Any

from rayrdma.model.outcomes import ACK, NAK, Nak, Outcome
from rayrdma.transports.connection import Pending

from .exchange import Steps, VerbsExchange
from .in_place import MAX_TORN_READS, Read, settle
from .layout import INLINE_BYTES, TORN, WORD_BYTES, Committed, Torn, inline_value, inline_word, slot_word, whole_word
from .lines import DONE, OutcomeUnknown, Requests, Side


def _no_word() -> int:
    """Return a random word with an invalid checksum. No register holds it, so a swap that expects it only reads."""
    while whole_word(word := secrets.randbits(64)):
        pass
    return word


class CommittedOperations:
    """One process's operations on one region in the committed layout."""

    def __init__(self, exchange: VerbsExchange, side: Side, layout: Committed, process: int) -> None:
        self._exchange = exchange
        self._side = side
        self._layout = layout
        self._process = process
        self._nonce = secrets.randbits(32)
        self._no_word = _no_word()
        self._found = exchange.local(exchange.word, WORD_BYTES)

    def read(self, register: int) -> Any | Pending:
        """Start reading a register. Return its value, or ``PENDING`` while the read is in flight."""
        return self._exchange.begin(self._read_value(register))

    def _read_value(self, register: int) -> Steps:
        return self._side.region.value_of((yield from self.look(register)))

    def look(self, register: int) -> Read:
        """Read a register's bytes. Retry a torn read, and finally ask the memory's agent for the value."""
        for _ in range(MAX_TORN_READS):
            if not (yield from self._exchange.get(self._side, register * WORD_BYTES, WORD_BYTES)):
                return NAK
            value = yield from self._follow(register, int.from_bytes(self._exchange.got(WORD_BYTES), "little"))
            if value is not TORN:
                return value
        return (yield from settle(self._exchange, self._side, register))

    def _follow(self, register: int, word: int) -> Generator[None, Any, bytes | Torn | Nak | None]:
        """Return the value that a word holds or points to, or TORN if its slot has been refilled meanwhile."""
        layout = self._layout
        where = layout.slot_of(register, word)
        if where is None:
            return inline_value(word)
        if not (yield from self._exchange.get(self._side, where, layout.stride)):
            return NAK
        return layout.slot_value(self._exchange.got(layout.stride), word)

    def read_range(self, first: int, count: int) -> Generator[None, Any, list[bytes | None] | Nak]:
        """Read a range of registers: first all their words, then their slots in batches. This is not a snapshot."""
        exchange, side, layout, stride = self._exchange, self._side, self._layout, self._layout.stride
        if not (yield from exchange.get(side, first * WORD_BYTES, count * WORD_BYTES)):
            return NAK
        words = struct.unpack(f"<{count}Q", exchange.got(count * WORD_BYTES))
        values: list[Any] = list(map(inline_value, words))
        places = [layout.slot_of(register, word) for register, word in enumerate(words, first)]
        pointing = [(position, place) for position, place in enumerate(places) if place is not None]
        for start in range(0, len(pointing), side.together):
            part = pointing[start : start + side.together]
            if not (yield from exchange.get_all(side, [place for _, place in part], stride)):
                return NAK
            slots = exchange.got(len(part) * stride)
            for turn, (position, _) in enumerate(part):
                values[position] = layout.slot_value(slots[turn * stride : (turn + 1) * stride], words[position])
        for position, value in enumerate(values):
            if value is TORN:
                whole = yield from self.look(first + position)
                if whole is NAK:
                    return NAK
                values[position] = whole
        return values

    def write(self, register: int, data: bytes) -> Outcome | Pending:
        """Start writing a register. Return the outcome, or ``PENDING`` while the write is in flight."""
        return self._exchange.begin(self._write(register, data))

    def write_range(self, first: int, values: Sequence[bytes]) -> Generator[None, Any, Outcome]:
        """Write consecutive registers one at a time, because each swap may lose a race and need a retry."""
        for register, data in enumerate(values, first):
            if (yield from self._write(register, data)) is NAK:
                return NAK
        return ACK

    def _write(self, register: int, data: bytes) -> Generator[None, Any, Outcome]:
        """Write a value by swapping the register's word. If the swap finds another word, retry expecting that one."""
        side = self._side
        # Get the key before calling `_fill`, because the agent's reply also says which of our slots are in use.
        if (side.line.broken or not side.keys.write) and not (
            yield from self._exchange.ready(side.line, side, "write")
        ):
            return NAK
        mine, which = self._fill(register, data)
        expected = side.words.get(register, 0)
        while True:
            held = yield from self._swap("write", register, expected, mine, which, len(data))
            if held is NAK:
                return NAK
            if held == expected:
                side.committed(register, mine, which)
                return ACK
            expected = held

    def _fill(self, register: int, data: bytes) -> tuple[int, int | None]:
        """Stage a value for sending. Return its word and the index of our slot for it (None if it is inline)."""
        if len(data) <= INLINE_BYTES:
            return inline_word(data), None
        # Use our idle slot, because the register's word may still point to the other one.
        which = 1 - self._side.slots.get(register, 1)
        self._nonce = (self._nonce + 1) % 2**32
        word = slot_word(self._process, which, self._nonce)
        self._exchange.bytes[: self._layout.header + len(data)] = self._layout.heading(word, data) + data
        return word, which

    def _swap(
        self,
        right: str,
        register: int,
        expected: int,
        mine: int,
        which: int | None,
        length: int,
        outcome: int | None = None,
    ) -> Generator[None, Any, int | Nak]:
        """Fill our slot, if any, and swap the word to ``mine`` if it equals ``expected``. Return the old word, or NAK.

        Args:
            outcome: the outcome of an unsuccessful first attempt, if the caller has made one.
        """
        exchange, side, layout = self._exchange, self._side, self._layout
        found, word = self._found, register * WORD_BYTES

        def make(key: int) -> Requests:
            if which is None:
                return side.swap(found, word, key, expected, mine)
            slot = exchange.local(0, layout.header + length), layout.slot(register, self._process, which)
            return side.put_and_swap(*slot, found, word, key, expected, mine)

        key: int = getattr(side.keys, right)
        if outcome is None and key and not side.line.broken:
            exchange.hand_over(side.line, make(key))
            outcome = yield
        while True:
            try:
                if outcome != DONE:
                    outcome = yield from exchange.carry_out(side.line, side, right, make, outcome)
            except OutcomeUnknown as unknown:
                outcome = None
                if expected == self._no_word:
                    continue  # a swap that expects the impossible word changes nothing, so retrying is safe
                if not (yield from exchange.get(side, word, WORD_BYTES)):
                    raise
                held = int.from_bytes(exchange.got(WORD_BYTES), "little")
                may_still_write = right == "write" and side.keys.write_grant == unknown.grant
                if held == mine and (which is not None or may_still_write):
                    # Our word is in place; if it is inline, another process may have written it, with the same effect.
                    return expected
                if held != expected or inline_value(expected) not in (None, TORN):
                    raise  # the outcome stays unknown: our swap may have succeeded and been overwritten since
                continue
            if outcome != DONE:
                return NAK
            return self._word_found()

    def _word_found(self) -> int:
        exchange = self._exchange
        return int.from_bytes(exchange.bytes[exchange.word : exchange.word + WORD_BYTES], "little")

    def compare_and_swap(self, register: int, expected: Any, new: Any) -> Any | Pending:
        """Start a compare-and-swap by value. Return the register's old value, or ``PENDING`` while it is in flight."""
        side = self._side
        data = side.region.encode(new)
        guess = self._guess(None if expected is None else side.region.encode(expected))
        if side.keys.swap and not side.line.broken and guess != self._no_word and len(data) <= INLINE_BYTES:
            mine = inline_word(data)
            requests = side.swap(self._found, register * WORD_BYTES, side.keys.swap, guess, mine)
            swapped = partial(self._swapped, register, expected, guess, data)
            return self._exchange.attempt(side.line, requests, swapped)
        return self._exchange.begin(self._compare_and_swap(register, expected, guess, data))

    def _swapped(self, register: int, expected: Any, guess: int, data: bytes, outcome: int) -> Any | Pending:
        if outcome == DONE:
            held = self._word_found()
            found = inline_value(held)
            if held == guess:
                self._side.committed(register, inline_word(data), None)
            value = self._side.region.value_of(found)
            if held == guess or (found is not TORN and value != expected):
                return value
        steps = self._compare_and_swap(register, expected, guess, data, None if outcome == DONE else outcome)
        return self._exchange.begin(steps)

    def _guess(self, data: bytes | None) -> int:
        """Return the word to expect in a register that holds ``data``.

        The word of a value in a slot cannot be predicted. In that case return `_no_word`, so that the swap only reads.
        """
        if data is None:
            return 0
        return inline_word(data) if len(data) <= INLINE_BYTES else self._no_word

    def _compare_and_swap(
        self, register: int, expected: Any, guess: int, data: bytes, outcome: int | None = None
    ) -> Steps:
        """Compare-and-swap by value, first assuming that the register's word is ``guess``.

        Args:
            outcome: the outcome of an unsuccessful first attempt, if the caller has made one.
        """
        side = self._side
        # Get the key before calling `_fill`, because the agent's reply also says which of our slots are in use.
        if (side.line.broken or not side.keys.swap) and not (yield from self._exchange.ready(side.line, side, "swap")):
            return NAK
        mine, which = self._fill(register, data)
        found: bytes | Torn | Nak | None = inline_value(guess)
        looks = 0
        while True:
            filled = None if guess == self._no_word else which
            held = yield from self._swap("swap", register, guess, mine, filled, len(data), outcome)
            if held is NAK:
                return NAK
            outcome = None
            if held == guess:
                side.committed(register, mine, which)
                return side.region.value_of(found)
            found = inline_value(held)
            if found is TORN:
                found = yield from self._follow(register, held)
            guess = held
            if found is TORN:
                guess, looks = self._no_word, looks + 1
                if looks % MAX_TORN_READS:
                    continue
                found = yield from settle(self._exchange, side, register)
            # If the value is equal but encoded differently, as 1 and True are, the next pass swaps the actual word.
            if (value := side.region.value_of(found)) != expected:  # a NAK is also returned here
                return value
