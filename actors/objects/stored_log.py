"""What a replica stores before anybody hears of it, if its object has a storage.

How an answer leaves such an object:
1. The log decides a batch, and the replica that leads applies it. `StoredLog.add` hears of that, and `send` of the
   answer.
2. All batches that have come meanwhile are stored at once, and then it looks whether another cluster has the object
   by now: see `rayrdma.replication.epochs`. While the disk is quick, the replica's own thread does that, for to wake
   another one takes time, too. Else that one does, and the replica goes on.
3. Only then the answers are sent. Who does not lead answers nobody, but names the leader.
"""

from __future__ import annotations

import logging
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from rayrdma.actors.objects.object_spec import Storage
from rayrdma.actors.objects.stored_object import sign_of_life
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.entries import Batch, Command, CommandPart, Request
from rayrdma.replication.epochs import Journal, Moved, keep
from rayrdma.replication.leader import Leader
from rayrdma.replication.log import Replica
from rayrdma.replication.mail import MAIL
from rayrdma.replication.pool import MOVE
from rayrdma.replication.serving import Redirect, Response
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.transports.storage_files import files_in, run

AGAIN = 0.2
"""Seconds after which a storage that did not work is tried again."""
TIDY = 1 << 20
"""Bytes of batches after which a leader deletes what snapshots cover; and the least between two snapshots."""
MOST = 16 << 20
"""Bytes of batches that a leader keeps for a storage that does not take them. A snapshot then has the rest."""
LOOK = 0.05
"""Seconds after which who waits here sees that this replica does not lead any more."""
SIGN = 1.0
"""Seconds between two signs of life of a leader."""

QUICK = 0.002
"""Seconds that a replica waits for a storage itself. One that took longer may take for ever next time."""

logger = logging.getLogger(__name__)


class Held(NamedTuple):
    """A message that waits until all that it may tell of is stored."""

    to: int
    message: Record


class Unstored(NamedTuple):
    """A batch that has to be stored, if nobody else has.

    Attributes:
        data: the batch, encoded.
        calls: how many it has.
        since: when it was decided.
    """

    slot: int
    data: bytes
    calls: int
    since: float


class StoredLog(threading.Thread):
    """Stands between a replica and whoever it answers.

    Args:
        storage: where the object is.
        outbox: sends the answers.
        snapshot: gives the last slot that was applied, and the state after it as it is stored.
        keeps: whether this is the replica that stores snapshots now.
        moved: is called if another cluster has the object.
    Attributes:
        replica: that it belongs to.
        trouble: why the storage does not work.
    """

    def __init__(
        self,
        storage: Storage,
        outbox: LocalSocket,
        snapshot: Callable[[], tuple[int, bytes]],
        keeps: Callable[[], bool],
        moved: Callable[[], None],
    ) -> None:
        super().__init__(name="storage", daemon=True)
        self._files, self._epoch, self._outbox = files_in(storage.place), storage.epoch, outbox
        self._flush, self._retention = storage.flush_seconds, storage.keep
        self._snapshot, self._keeps, self._moved = snapshot, keeps, moved
        self._lock = lock = threading.RLock()
        self._changed = threading.Condition(lock)
        self._progress = threading.Condition(lock)  # of what is stored; the thread need not hear of it
        self._batches: deque[Unstored] = deque()
        self._bytes = 0  # of these
        self._held: list[Held] = []
        self._since = self._written = 0  # bytes of batches since the last snapshot, and since files were deleted
        self._size = 0  # of that snapshot
        self._closed = self._awaited = False
        self._stored = 0
        self._urgent = 0  # the last slot that nobody may hear of before it is stored, whatever flush_seconds says (M4)
        self._survived = 0  # the last slot that this process has applied, and still lives
        self._writes = threading.Lock()  # for whichever thread stores something, and what follows
        self._quick = False
        self._journal = Journal(self._epoch, uuid.uuid4().hex)
        self._term: Leader | None = None  # that this is the journal of
        self._sign = 0.0  # when there was the last one
        self.replica: Replica
        self.trouble = ""

    # What the replica's own thread calls

    def add(self, slot: int, batch: Batch) -> None:
        """A slot was decided, and will be applied next."""
        data = ENCODE(batch)
        with self._lock:
            self._survived = slot - 1
            self._since += len(data)
            if self._flush and any(map(_may_be_mail, batch.requests)):
                self._urgent = slot
            if self._batches and self._batches[-1].slot != slot - 1:  # it went on from a snapshot
                self._batches.clear()
                self._bytes = 0
            self._batches.append(Unstored(slot, data, len(batch.requests), time.monotonic()))
            self._bytes += len(data)
            while len(self._batches) > self.replica.shape.ring and (self.replica.leader is None or self._bytes > MOST):
                self._drop()  # if somebody else leads, he has stored it

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Send a message, once everything that it may tell of is stored."""
        if isinstance(message, Response):
            if self.replica.leader is None:
                message = Redirect(message.number, self.replica.process.leader())
            else:
                with self._lock:
                    self._survived = self.replica.state.applied
                    late = self._late(self._flush)
                if late and not self._store_at_once():
                    with self._lock:
                        self._held.append(Held(to, message))
                        self._changed.notify_all()
                    return
        self._outbox.send(to, instance, depth, message)

    def _store_at_once(self) -> bool:
        """Store what is missing in this thread, if that takes a moment: whether nothing is missing any more."""
        if not self._quick or self._closed or self._held or not self._writes.acquire(blocking=False):
            return False
        try:
            first, missing = self._missing()
            # Batches have no number of their own: only the next one may follow. The other thread sees to all else.
            follows = self._term is self.replica.leader and first == self._journal.stored + 1
            if not follows or time.monotonic() > self._sign + SIGN:
                return False
            if missing:
                self._add(missing)
        except Exception:  # the other thread meets that again, and says so
            self._quick, self._term = False, None
            return False
        finally:
            self._writes.release()
        return True

    def _drop(self) -> None:
        self._bytes -= len(self._batches.popleft().data)

    def _late(self, seconds: float) -> bool:
        """Whether there may be anything that has waited for so long; 0: whether anybody has to wait for the storage."""
        if not seconds or self._stored < self._urgent:
            return True
        return bool(self._batches) and time.monotonic() > self._batches[0].since + seconds

    # What others call

    @property
    def unstored(self) -> int:
        """How many calls this replica has carried out that are not stored yet; 0: it does not lead."""
        with self._lock:
            led = self.replica.leader is not None
            return sum(batch.calls for batch in self._batches if batch.slot > self._stored) if led else 0

    def wait(self, slot: int) -> bool:
        """Wait until whoever has called may know of a slot that was applied here: whether he may.

        He may not if this replica leads no more.
        """
        with self._lock:
            self._survived = max(self._survived, slot)
            late = self._late(self._flush)
        if not late or self._store_at_once():
            return self.replica.leader is not None
        with self._lock:
            self._awaited = True
            self._changed.notify_all()
            while self._stored < slot and self.replica.leader is not None and not self._closed:
                self._progress.wait(LOOK)
            return self._stored >= slot

    def close(self) -> None:
        """Send nothing more."""
        with self._lock:
            self._closed = True
            self._changed.notify_all()

    # The thread

    def run(self) -> None:
        """Store, until closed."""
        while not self._closed:
            with self._lock:
                most = min(SIGN, self._flush / 2 or SIGN)
                self._changed.wait_for(lambda: self._held or self._awaited or self._closed, most)
            with self._writes:
                if not self._closed:  # else the object may be gone, and its files with it
                    self._go_on()
            if self.trouble:
                time.sleep(AGAIN)

    def _go_on(self) -> None:
        """Store what is due, and then send what has waited for that."""
        with self._lock:
            held, self._held = self._held, []
            due = bool(held) or self._awaited or self._late(self._flush / 2)
            self._awaited = False
        leader = self.replica.leader
        if leader is not None and not leader.prepared.done:  # it does not know the end of the log yet
            leader = None
        try:
            if leader is not None:
                if leader is not self._term:
                    self._begin(leader)
                if due:
                    self._store()
                if time.monotonic() > self._sign + SIGN:
                    run(self._files, sign_of_life(self._journal))
                    self._sign = time.monotonic()
                if self._written > TIDY:
                    self._written = 0
                    run(self._files, self._journal.tidy(time.time(), self._retention))
            self._keep()
            self.trouble = ""
        except Moved:
            self._flush = 0.0  # so whatever is answered from now on waits, for ever
            self._moved()
            self.close()
        except Exception as error:  # whatever it is, nobody is told anything before it is over
            trouble = f"calls wait for the storage: {error or type(error).__name__}"
            if trouble != self.trouble:
                logger.error(trouble, exc_info=None if isinstance(error, EnvironmentProblem) else error)
            self.trouble, self._term = trouble, None
            with self._lock:
                self._held = held + self._held
        else:
            if not self._closed:
                self._tell(held, leader)

    def _begin(self, leader: Leader) -> None:
        """Write what this leader stores to a journal of its own."""
        self._journal, self._term = Journal(self._epoch, uuid.uuid4().hex), leader
        run(self._files, self._journal.begin(leader.tail))
        if leader.tail > self._journal.stored and not self._batches:  # it began with all of that in a snapshot
            self._jump()

    def _keep(self) -> None:
        """Store a snapshot, if as much has happened since the last one as it takes: then that costs little."""
        if self._since > max(TIDY, self._size) and self._keeps():
            slot, state = self._snapshot()
            if not self._closed:
                run(self._files, keep(self._epoch, slot, state))
                self._since, self._size = 0, len(state)

    def _store(self) -> None:
        """Store what is missing, whatever it takes."""
        self._note(self._journal.stored)
        first, missing = self._missing()
        if first > self._journal.stored + 1:  # what comes before has left this process, or it never had that
            if self._jump():
                self._store()
            return
        self._add(missing)

    def _missing(self) -> tuple[int, list[Unstored]]:
        """The first slot that is not stored yet, and the batches from there on."""
        with self._lock:
            # A method that ends its process must not end every restore, too.
            survived = self._survived
            missing = [batch for batch in self._batches if batch.slot <= survived]
        return (missing[0].slot if missing else survived + 1), missing

    def _add(self, missing: list[Unstored]) -> None:
        """Store the next batches."""
        if missing:
            began = time.monotonic()
            run(self._files, self._journal.store([batch.data for batch in missing]))
            self._quick = time.monotonic() < began + QUICK
            self._written += sum(len(batch.data) for batch in missing)
        self._note(self._journal.stored)

    def _jump(self) -> bool:
        """Store a snapshot in place of what is missing: whether there still was one to take."""
        slot, state = self._snapshot()
        if not self._closed:  # else this may be of the next incarnation
            run(self._files, self._journal.jump(slot, state))
        return not self._closed

    def _note(self, stored: int) -> None:
        """Everything up to this slot is stored."""
        with self._lock:
            self._stored = stored
            while self._batches and self._batches[0].slot <= stored:
                self._drop()
            self._progress.notify_all()

    def _tell(self, held: list[Held], leader: Leader | None) -> None:
        for to, message in held:
            if leader is None and isinstance(message, Response):
                message = Redirect(message.number, self.replica.process.leader())
            self._outbox.send(to, 0, 0, message)


def _may_be_mail(request: Request) -> bool:
    """Whether a courier or a move may wait for its answer. The last part of a long command does not say whose it is."""
    if isinstance(request, CommandPart):
        return request.index == request.parts - 1
    return isinstance(request, Command) and request.method.startswith((MAIL, MOVE))
