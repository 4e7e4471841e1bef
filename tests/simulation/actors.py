"""The workload's replicated class: a ledger that records everything that happens to it.

Every method returns the ledger's *head*: the number of entries and a checksum of all of them. A head therefore says
where in the ledger's history a call took place, and the checks need no search.

This module is shipped with the class, so it imports nothing else from the tests.
"""

import time
from functools import partial
from zlib import crc32

import rayrdma

TICKS = 3
"""A repeating timer cancels itself after this many occurrences."""


def extend(checksum, entry):
    """Return the checksum of a history with one more entry."""
    return crc32(repr(entry).encode(), checksum)


class Refused(Exception):
    """An exception that plain pickle can store but not load, because its arguments differ from those of its base."""

    def __init__(self, call, head):
        super().__init__(f"call {call} was refused")
        self.head = head


class Ledger:
    """An append-only list of entries. Each entry is a kind, the id of the call that caused it, and details."""

    def __init__(self):
        self.entries, self.checksum = [], 0
        self.timers, self.ticks, self.kept = {}, {}, None

    def _record(self, *entry):
        self.entries.append(entry)
        self.checksum = extend(self.checksum, entry)
        return self.head()

    @rayrdma.read
    def head(self):
        return len(self.entries), self.checksum

    @rayrdma.read
    def history(self):
        return self.entries

    @rayrdma.read
    def class_version(self):
        return self.version

    def append(self, call, padding=b""):
        return self._record("call", call)

    def append_slowly(self, call, seconds):
        time.sleep(seconds)
        return self._record("call", call)

    def append_and_raise(self, call):
        raise Refused(call, self._record("call", call))

    def append_and_keep(self, call, size):
        """Also keep values that are awkward to pickle: an exception, a set and a cycle."""
        self.kept = [Refused(call, self.head()), {f"member {n}" for n in range(5)}, bytes(size)]
        self.kept.append(self.kept)
        return self._record("call", call)

    def append_to_both(self, call, other):
        """Append here and to another ledger of the pool, which makes the call a transaction."""
        theirs = other.append(call)
        return self._record("call", call), theirs

    def send(self, call, name, handle):
        """Send a message to the ledger ``name``, through its handle or else by its name."""
        receiver = rayrdma.get_actor(name) if handle is None else handle
        rayrdma.send(receiver.receive, call, then=partial(self.confirm, call))
        return self._record("sent", call, name, handle is None)

    def receive(self, call):
        return self._record("received", call)

    def confirm(self, call, result):
        return self._record("confirmed", call, repr(result) if isinstance(result, Exception) else tuple(result))

    def schedule(self, call, after, count):
        """Start ``count`` timers that are due at the same time. Each one cancels the next when it fires."""
        for number in range(count):
            self.timers[call, number] = self._start_timer((call, number), after)
        return self._record("scheduled", call, rayrdma.now(), after, count)

    def _send_later(self, after, *args):
        return rayrdma.send(self.fire, *args, after=after)

    def _fire(self, timer):
        call, number = timer
        self._record("fired", call, number, rayrdma.now())
        if (call, number + 1) in self.timers:
            self._cancel((call, number + 1))

    def repeat(self, call, every):
        self.timers[call, 0], self.ticks[call] = rayrdma.send(self.tick, call, every=every), 0
        return self._record("repeating", call, rayrdma.now(), every)

    def tick(self, call):
        self._record("fired", call, 0, rayrdma.now())
        self.ticks[call] += 1
        if self.ticks[call] == TICKS:
            self._cancel((call, 0))

    def cancel_latest(self, call):
        if self.timers:
            self._cancel(next(reversed(self.timers)))
        return self._record("call", call)

    def _cancel(self, timer):
        self._record("cancelled", *timer, rayrdma.cancel(self.timers.pop(timer)))


def ledger_class(number):
    """Return version ``number`` of the ledger's class.

    Versions 0 and 1 differ only in a captured value, as do 2 and 3, and so on. From one such pair to the next, the
    signature of the timers' method changes, so that upgrade must be refused while a timer waits.
    """
    if number // 2 % 2:

        class Versioned(Ledger):
            version = number

            def _start_timer(self, timer, after):
                return self._send_later(after, *timer)

            def fire(self, call, index):
                self._fire((call, index))

    else:

        class Versioned(Ledger):
            version = number

            def _start_timer(self, timer, after):
                return self._send_later(after, timer)

            def fire(self, timer):
                self._fire(tuple(timer))

    return Versioned
