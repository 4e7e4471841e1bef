"""A process's client-side verbs resources: its port on the device, its queue pairs, and its state for each region.

A work completion's status is interpreted as follows:

- SUCCESS: the operation has taken effect.
- REM_ACCESS_ERR or REM_INV_REQ_ERR: the memory's device rejected the operation, which had no effect. The memory's agent
  then says whether the process lacks permission (NAK) or has a newer grant (retry under that one). The later
  requests in the same list report WR_FLUSH_ERR, which means that they were never started.
- Anything else, such as RETRY_EXC_ERR or a WR_FLUSH_ERR without an earlier error: the outcome is unknown, so it is
  neither ACK nor NAK. If the memory is dead, the operation stays pending forever. If its agent responds again, the
  queue pair is reconnected, which ends anything that was still in flight on it. The register's contents, or the agent's
  saved copy of them, then show whether the operation took effect. If they do not, the outcome stays unknown.

The *agent* is the thread on the memory's host that grants and revokes access, by issuing RDMA remote keys. In a region
with the `Committed` layout, a process *commits* a value by writing it to one of its two *slots* for the register, and
then swapping the register's 64-bit *word* to point there.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rayrdma.model.permissions import static
from rayrdma.model.regions import Region

from .device import DENIED, GET, PUT, STATUS, SUCCESS, SWAP, Device, QueuePair, request, set_swap, set_target
from .handshake import Keys
from .layout import TRANSFER_BYTES, WORD_BYTES, InPlace, Spilled, layout_of

DONE, REFUSED, UNKNOWN = range(3)
"""The possible outcomes of a list of work requests."""
LocalRange = tuple[int, int, int]
"""The address, length and local key of a range of local memory."""
Requests = tuple[Any, ...]
"""A list of work requests that are chained to each other."""
NO_KEYS = Keys(0, 0, 0)
MAX_CHAINED_REQUESTS = 64
"""The maximum number of work requests that are posted in one list."""
_MAX_BATCH_READ_BYTES = 1 << 16
"""The maximum number of bytes of slots that one list reads, unless a single slot is larger."""
_COMPLETIONS = 16
_OUTCOMES = {SUCCESS: DONE} | dict.fromkeys(DENIED, REFUSED)


class OutcomeUnknown(Exception):
    """It is unknown whether an operation took effect. ``grant`` is the number of the grant that it was posted under."""

    def __init__(self, why: str, grant: int = 0) -> None:
        super().__init__(why)
        self.grant = grant


class Owner(Protocol):
    """A user of a `Port`, which posts one list of work requests at a time. The port sets ``outcome`` on completion."""

    outcome: int | None


class Port:
    """One process's completion queue and protection domain on a device, shared by all its connections.

    Attributes:
        why: a description of the most recent completion with an unknown outcome.
        first_number: the random number from which the process's in-place writes are numbered, in each region of each
            memory. A value that is written to all memories then has the same record on each, and another process's
            records differ.
    """

    def __init__(self, device: Device) -> None:
        self.device = device
        self.domain = device.domain()
        self.completions = device.completions()
        self.why = ""
        self.first_number = secrets.randbits(32)
        self._poll = self.completions.queue.poll
        self._owners: dict[int, Owner] = {}
        self._numbers = 0

    def queue_pair(self) -> QueuePair:
        """Create a queue pair that grants its peer no access."""
        return self.device.queue_pair(self.domain, self.completions)

    def post(self, owner: Owner, post: Callable[[Any], None], requests: Requests) -> None:
        """Post a chained list of work requests. The list completes at its first failure, or with its last request."""
        self._numbers = number = self._numbers + 1
        for one in requests:
            one.wr_id = number
        self._owners[number] = owner
        post(requests[0])

    def collect(self) -> int:
        """Poll the completion queue, set the outcome of each owner whose list has completed, and return the count."""
        count: int
        count, completed = self._poll(_COMPLETIONS)
        if count:
            for found in completed:
                owner = self._owners.pop(found.wr_id, None)
                # No owner: the list has already failed and this request was flushed, or the list was abandoned.
                if owner is not None:
                    owner.outcome = outcome = _OUTCOMES.get(found.status, UNKNOWN)
                    if outcome == UNKNOWN:
                        status = STATUS.get(found.status, found.status)
                        self.why = f"the device reports {status}: whether the operation took effect is unknown"
        return count

    def forget(self, owner: Owner) -> None:
        """Stop reporting completions to an owner for the requests that it has already posted."""
        for number in [number for number, waiting in self._owners.items() if waiting is owner]:
            del self._owners[number]

    def close(self) -> None:
        """Release the completion queue and the protection domain. Close all connections first."""
        self.completions.close()
        self.domain.close()


class Line:
    """One of the process's queue pairs: for its writes to ``region``, or for all its reads if that is None.

    Attributes:
        broken: whether the queue pair must be connected before its next use.
        post: posts a work request, together with those that are chained to it.
    """

    post: Callable[[Any], None]

    def __init__(self, region: str | None) -> None:
        self.region = region
        self.pair: QueuePair | None = None
        self.broken = True

    def take(self, pair: QueuePair) -> None:
        """Attach a newly created queue pair."""
        self.pair = pair
        self.post = pair.post

    def end(self) -> None:
        """Abort the operation in flight, so that the device stops sending it and its buffer can be reused."""
        if self.pair is not None:
            self.pair.reset()
        self.broken = True

    def close(self) -> None:
        """Destroy the queue pair."""
        if self.pair is not None:
            self.pair.close()
            self.pair = None


class Side:
    """A process's state for one region of one memory.

    Attributes:
        keys: the latest keys that the memory's agent has sent.
        words: the word that this process last committed, by register.
        slots: the index of the slot, of this process's two, that it last committed, by register.
        together: the maximum number of slots that one list of work requests reads.
        reading_room: the maximum number of bytes that are read from the region at once.
    """

    def __init__(self, region: Region, n: int) -> None:
        self.region = region
        self.layout = layout_of(region, n)
        self.line = Line(region.name)
        self.keys = NO_KEYS
        self.words: dict[int, int] = {}
        self.slots: dict[int, int] = {}
        in_place = isinstance(self.layout, InPlace)
        self.together = max(1, min(MAX_CHAINED_REQUESTS, _MAX_BATCH_READ_BYTES // self.layout.stride))
        slots = min(self.together, region.registers) * self.layout.stride
        self.reading_room = self.layout.size if in_place else max(slots, region.registers * WORD_BYTES)
        if isinstance(self.layout, Spilled):
            self.reading_room = max(self.reading_room, TRANSFER_BYTES)
        self._requests: dict[tuple[int, int, int], Requests] = {}

    def may_ever_write(self, process: int) -> bool:
        """Return whether a process has write permission initially, or could be granted it later."""
        region = self.region
        return process in region.permission.writers or region.legal_change is not static

    def take(self, keys: Keys) -> None:
        """Adopt the keys that the agent sent, and its record of which slots this process has committed.

        That record is up to date, because this process has no write in flight while it waits for the agent.
        """
        self.slots = dict(keys.slots)
        self.keys = keys

    def empty(self) -> None:
        """Forget the cached words and the keys, for a new instance."""
        self.words.clear()
        self.take(NO_KEYS)

    def committed(self, register: int, word: int, which: int | None) -> None:
        """Record that this process has swapped ``word`` into a register.

        Args:
            which: the index of the slot that the word points to, or None if the word holds the value itself.
        """
        self.words[register] = word
        if which is not None:
            self.slots[register] = which

    # Lists of work requests are cached, because creating one takes longer than posting it.

    def get(self, local: LocalRange, offset: int, key: int) -> Requests:
        """Return the work request that READs from ``offset`` into ``local``."""
        return self._made(GET, local, offset, key)

    def put(self, local: LocalRange, offset: int, key: int) -> Requests:
        """Return the work request that WRITEs ``local`` to ``offset``."""
        return self._made(PUT, local, offset, key)

    def chain(self, opcode: int, parts: Sequence[tuple[LocalRange, int]], key: int) -> Requests:
        """Return chained work requests that READ or WRITE each (local range, remote offset) pair, in order."""
        made: list[Any] = []
        for local, offset in reversed(parts):
            made.append(request(opcode, local, signalled=not made, then=made[-1] if made else None))
            set_target(made[-1], self.keys.base + offset, key)
        return tuple(reversed(made))

    def _made(self, opcode: int, local: LocalRange, offset: int, key: int) -> Requests:
        made = self._requests.get(name := (opcode, local[0], local[1]))
        if made is None:
            made = self._requests[name] = (request(opcode, local),)
        set_target(made[0], self.keys.base + offset, key)
        return made

    def swap(self, local: LocalRange, offset: int, key: int, expected: int, new: int) -> Requests:
        """Return the work request that compare-and-swaps the word at ``offset``. ``local`` gets the old word."""
        made = self._requests.get((SWAP, 0, offset))
        if made is None:
            made = self._requests[SWAP, 0, offset] = (request(SWAP, local),)
        set_swap(made[0], self.keys.base + offset, key, expected, new)
        return made

    def put_and_swap(
        self, local: LocalRange, slot: int, found: LocalRange, offset: int, key: int, expected: int, new: int
    ) -> Requests:
        """Return a chained WRITE of a slot and swap of a word, which execute in order (IBTA 1.4, 10.8.3.3)."""
        made = self._requests.get((SWAP, local[1], slot))
        if made is None:
            swap = request(SWAP, found)
            made = self._requests[SWAP, local[1], slot] = (request(PUT, local, signalled=False, then=swap), swap)
        set_target(made[0], self.keys.base + slot, key)
        set_swap(made[1], self.keys.base + offset, key, expected, new)
        return made
