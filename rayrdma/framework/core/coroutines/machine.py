"""The state machine of a stand-alone actor, which may have async methods and background tasks.

The class is built in layers, one per job, and each uses only those before it: `machine_commands` executes commands,
`machine_bases` keeps the base, and `machine_upgrades` changes the code. This module adds snapshots and evictions.

Rules:
    W1  Coroutines run on a deterministic event loop inside the state machine. A command starts one, and runs the loop
        until it is idle. Every replica therefore holds the same suspended calls, and a failover needs nothing special.
    W2  A command cancels a call whose caller has cancelled it, has timed out or has died.
    W3  An ordinary *base* is the state without its waiters, and the list of the calls and tasks,
        which a restore runs again from their first lines. A base is valid only if a copy that was restored from it
        equals the live actor. A snapshot is the last valid base, and the *tail* of commands since then.
        The routine bases of a large state, or of one with many objects, are taken and checked in the background.
    W4  The tail is limited. At the limit, the base is taken from the coroutines' frames (see `coroutines.frames`). If
        that fails too, the leader holds new calls back, so that running ones can finish. It then cancels the calls,
        and restarts or fails the background tasks, that still *block* a new base. See `planner` and `eviction`.
    W5  Awaiting anything outside the actor is refused, except a durable reference (see `outside_calls`).
    W6  Replication by state needs a base without a tail. An upgrade needs an ordinary one, unless it carries the
        frames over (see `upgrade`).
    W7  Accepted work ends only by its own fault. A limit refuses new calls, and only delays timers and answers,
        unless that would repeat I/O outside a step. A task that crashes two leaders (see `blame`), or that breaks a
        rule after a wait (see `triage`), is cancelled alone. Its cleanup repeats none of that (see `muting`). Any
        other task that has done I/O outside a step in that command is cancelled too, because it would repeat that,
        and any such callback is skipped (see `callbacks`). No other command runs until those tasks have ended.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import (
    TICK,
    Moment,
)
from rayrdma.framework.core.coroutines.call_table import CallTable
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.eviction import plan_eviction
from rayrdma.framework.core.coroutines.image import (
    Image,
    read_image,
    record_loop,
)
from rayrdma.framework.core.coroutines.machine_bases import load_aside
from rayrdma.framework.core.coroutines.machine_upgrades import UpgradeLayer
from rayrdma.framework.core.coroutines.protocol import Tick
from rayrdma.framework.core.coroutines.scheduler import new_loop
from rayrdma.framework.core.serde.awaitables import loading_into
from rayrdma.framework.core.serde.load_check import checked_pickle
from rayrdma.framework.core.state_machine.snapshot_format import join_snapshot
from rayrdma.transports.blobs.records import encode_record

MAX_TASKS_FOR_EAGER_BASE = 256
"""Up to this many tasks, every snapshot tries a new base. With more, only the tail's own schedule does."""
MAX_FORCED_EVICTIONS = 16
REMEDY = "wait on an event or a queue in self, and keep progress in self instead of in local variables"


class CoroutineMachine(UpgradeLayer):
    """An `ActorMachine` with an event loop. It adds nothing while the actor's class needs no loop."""

    def blank_copy(self) -> CoroutineMachine:
        copy = CoroutineMachine(None, self.is_interruptible)
        copy.identity = self.identity
        return copy

    def undo_last_command(self) -> None:
        """Return to the state before the latest command."""
        assert self._base is not None
        self.install(replace(self._base, tail=self.tail.commands[:-1]))

    # Snapshots

    def image(self, digest_of: Callable[[], int] | None = None) -> Image | None:
        """Return the coroutines' part of a snapshot, with the tail as it is; None if there is no event loop.

        Args:
            digest_of: a replacement for `digest`. The caller must then check and clear `Image.digest` by itself.
        """
        if (scheduler := self.scheduler) is None:
            return None
        if scheduler.loop.is_idle:
            return Image(record_loop(scheduler.loop, scheduler.table, ()))
        assert self._base is not None
        tail = tuple(self.tail.commands)
        return replace(self._base, tail=tail, digest=(digest_of or self.digest)() if tail else 0)

    def snapshot(self) -> bytes:
        return super().snapshot() if self.scheduler is None else self.snapshot_as(self.version)

    def snapshot_as(self, version: bytes, pickle: Callable[[], bytes] | None = None) -> bytes:
        """Return a snapshot that names this class version. ``pickle`` replaces `pickled_state`."""
        if self.scheduler is not None and 0 < len(self.scheduler.loop.tasks) <= MAX_TASKS_FOR_EAGER_BASE:
            self._try_rebase()
        image = self.image()
        if image is not None and image.state:
            return self._join(version, image.state, image.outbox, image)
        state = checked_pickle(self.value, self.pickled_state, load_aside) if pickle is None else pickle()
        return self._join(version, state, self.outbox.snapshot(), image)

    def _join(self, version: bytes, state: bytes, outbox: bytes, image: Image | None) -> bytes:
        new_blob = self.execution.new_blob
        coroutines = b"" if image is None else encode_record(replace(image, state=b"", outbox=b""), new_blob)
        return join_snapshot(version, state, outbox, coroutines, new_blob)

    def keep_history(self) -> None:
        self._keeps_history = True
        if self.scheduler is None and self.value is not None:
            self._add_scheduler(new_loop(self), CallTable())

    def snapshot_with_history(self, version: bytes) -> bytes:
        if self.scheduler is None or self._base is None:
            return b""
        image = replace(self._base, tail=tuple(self.tail.commands), digest=self._digest_after_tail())
        return self._join(version, image.state, image.outbox, image)

    def restore(self, data: bytes) -> None:
        version, state, outbox, coroutines = self._split(data)
        image = read_image(coroutines) if coroutines else None
        self._keeps_history |= image is not None and bool(image.tail)
        with loading_into(self._prepare_loop(image)):
            self.restore_parts(version, state, outbox)
        if image is not None and (image.loop.roots or image.tail):
            self._finish_install(replace(image, state=state, outbox=outbox))
        elif (scheduler := self.scheduler) is not None and scheduler.loop.is_idle:
            self._adopt(Image(record_loop(scheduler.loop, scheduler.table, ()), state, outbox))

    # Ending what blocks a base

    def eviction(self, reason: str, rounds: int = 0, force: bool = False, aborts_latest: bool = False) -> Tick:
        """Return the tick that cancels the blocking calls, and restarts the blocking background tasks.

        Args:
            rounds: as for `plan_eviction`.
            force: as in `Tick`.
            aborts_latest: whether to cancel, instead of restarting, a task that has run in the latest command.
        """
        assert self.scheduler is not None
        tick = plan_eviction(
            self.value, self.scheduler, self.blockers(), rounds, lambda task: aborts_latest and self.has_just_run(task)
        )
        if remedy := "".join(map(self.remedy_for, self.blockers()[:1])):
            reason = f"{reason}; {remedy}"
        return replace(tick, force=force, reason=reason)

    def remedy_for(self, blocker: Task) -> str:
        """Return what keeps one of the `blockers` from being copied, and how to avoid that."""
        return self.obstacles.get(blocker, REMEDY)

    def force_base(self, moment: Moment, reason: str, aborts_latest: bool = False) -> None:
        """Evict whatever blocks a base, outside the log. The caller must then replicate or store the state."""
        for rounds in range(MAX_FORCED_EVICTIONS):
            if self.blockers():
                tick = self.eviction(reason, rounds, rounds > 1, aborts_latest and not rounds)
                # The names of calls and messages derive from the seed, so each tick needs one that no command has.
                self.call(TICK, tick.arguments, replace(moment, seed=moment.seed + (rounds + 1 << 56)))
