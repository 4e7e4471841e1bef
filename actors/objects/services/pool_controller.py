"""What a pool's manager does beside its replica: it ends what has expired, and moves members out.

How a member gets processes of its own (N2):
1. The leader has put `MOVE` in the place of one of its calls. From then on its callers ask the pool where it is.
2. The keeper waits until that is stored, and has a process apart make an object's first state of its record.
3. It makes that object, with the member's name and origin, and tells the pool by `MOVED`, which forgets the record.
Each step can be done again, by the next keeper or in the next cluster.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import cloudpickle
import msgspec
from ray.exceptions import RayError

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.subprocess_call import elsewhere
from rayrdma.actors.objects.node.errors import MajorityLost, ObjectStopped
from rayrdma.actors.objects.persistence.pool_replay import exported, is_stored, read_export
from rayrdma.actors.objects.persistence.records import Description, Snapshot
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo, make
from rayrdma.actors.objects.refs.pooled_ref import PoolInfo, pool_of
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.actors.objects.spec.limits import free_memory
from rayrdma.actors.objects.spec.names import SEPARATOR
from rayrdma.actors.ray_support.nodes import named
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import (
    AT_ONCE,
    CHORES,
    CLOSE,
    EXPORT,
    MOVE,
    MOVED,
    STUCK,
    TIDY,
    WHERE,
    Chores,
)
from rayrdma.storage.journal import Moved

TICK = 0.25
"""Seconds between two looks at what there is to do."""
LINGERS, WAITS = 1.0, 5.0
"""Seconds after which the processes of a pool end that has no members any more, or has had none so far."""
NEEDED = 1 << 29
"""Bytes that a machine must have free for the processes of one more object."""
AGAIN, LONGEST = 1.0, 60.0
"""Seconds after which a move that has failed is tried again; each time twice as many, up to the second number."""
LOADS = 30.0
"""Seconds that a process apart has to load a member."""
LACKS = "its pool's processes lack a module that another job has"
"""Why a member is moved by its caller. The keeper leaves that some time."""
MOVE_JOB = "move out of the pool"
POOL_ENDED = ObjectStopped, MajorityLost, Moved
"""What a pool raises that is being stopped or was lost. Its manager handles both."""

logger = logging.getLogger(__name__)
_read_chores = msgspec.msgpack.Decoder(Chores).decode


class PoolKeeper(threading.Thread):
    """That of one pool.

    Args:
        directory: creates the stand-alone actors that members become.
        name, spec, home: of the pool, as `ObjectInfo` takes them.
        end: ends the pool's processes.
        is_active: returns whether the pool's state or membership has changed recently.
    """

    def __init__(
        self,
        directory: Directory,
        name: str,
        spec: ObjectSpec,
        home: str,
        end: Callable[[], None],
        is_active: Callable[[], bool],
    ) -> None:
        super().__init__(name="pool keeper", daemon=True)
        self._directory, self._pool, self._end = directory, pool_of(ObjectInfo(name, spec, home)), end
        self._is_active, self._ends = is_active, time.monotonic() + WAITS
        self._tries: dict[str, tuple[float, float]] = {}  # when each move is tried next, and the pause after that
        self._mover: threading.Thread | None = None
        self._looked = 0.0  # at whether those that have moved still live
        self.start()

    def run(self) -> None:
        """Work until the pool has ended."""
        chores, due = None, 0.0
        while True:
            with (
                background_failures.attempt(self._pool.info.spec.origin, "pool maintenance"),
                contextlib.suppress(*POOL_ENDED),
            ):
                if self._is_active() or chores is None or chores.asked or time.monotonic() >= due:
                    chores = None  # they are asked for until there is an answer
                    chores = _read_chores(self._pool.ask(CHORES))
                    due = time.monotonic() + chores.seconds
                if self._work(chores):
                    continue
            time.sleep(TICK)

    def _work(self, chores: Chores) -> bool:
        """Do what there is to do, and return whether there may be more at once."""
        pool, now, ended = self._pool, time.monotonic(), []
        if chores.moved and now > self._looked + AGAIN:
            self._looked, there = now, named()
            ended = [origin for origin, name in chores.moved.items() if name not in there]
        gone = pool.ask(TIDY, chores.expired, ended) if chores.expired or ended else 0
        for origin in chores.asked:
            with contextlib.suppress(NotHere):
                pool.ask(WHERE, origin)
        for origin in self._tries.keys() - set(chores.leaving):
            background_failures.resolve(origin, MOVE_JOB)
        self._tries = {origin: self._tries.get(origin, (now, AGAIN)) for origin in chores.leaving}
        due = [origin for origin, (again, _) in self._tries.items() if again <= now]
        if due and not (self._mover and self._mover.is_alive()):  # one at a time, so that it sees what room is left
            self._mover = threading.Thread(target=self._move, args=(due[0],), name="mover", daemon=True)
            self._mover.start()
        if chores.members or chores.moved:
            self._ends = now + LINGERS
        elif now > self._ends and pool.ask(CLOSE):
            self._end()
        return gone == AT_ONCE  # each look goes through all members, so a few are not worth another one

    def _move(self, origin: str) -> None:
        _, pause = self._tries.get(origin, (0.0, AGAIN))
        try:
            export = self._pool.ask(EXPORT, origin)
            if export is None:
                return
            if read_export(export)[0].leaves == LACKS and pause == AGAIN:
                pause = WAITS
            elif free_memory(shared=False) < NEEDED:
                raise EnvironmentProblem(f"its machine has not {NEEDED >> 20} MB free for them")
            else:
                move_out(self._directory, self._pool, origin, "")
        except Exception as error:  # whatever it is, the member stays in its pool
            background_failures.report(origin, MOVE_JOB, error)
            why = str(error).strip().rpartition("\n")[2] or type(error).__name__
            with contextlib.suppress(RayError, RayrdmaError):  # the next attempt tells the member's callers
                self._pool.ask(STUCK, origin, f"it needs processes of its own, and has none so far: {why}")
        self._tries[origin] = time.monotonic() + pause, min(2 * pause, LONGEST)


def as_alone(pool: PoolInfo, export: bytes) -> tuple[Description, Snapshot]:
    """What an exported member begins with as an object of its own.

    Raises:
        EnvironmentProblem: no process that this one starts can load it.
    """
    storage = pool.info.spec.storage
    try:
        told = elsewhere(partial(exported, export, None if storage is None else storage.settings), LOADS)
    except TimeoutError:
        told = f"that has not ended after {LOADS:g} s"
    if not isinstance(told, tuple):
        raise EnvironmentProblem(f"its state can not be copied: {told}")
    return told


def move_out(directory: Directory, pool: PoolInfo, origin: str, why: str) -> None:
    """Give a member processes of its own, which belong to this job.

    Args:
        why: it is moved, unless the pool has a reason already.
    """
    with contextlib.suppress(NotHere):
        pool.ask(MOVE, origin, why)  # whose answer waits for the storage, whatever flush_seconds says
    if (export := pool.ask(EXPORT, origin)) is None:
        return
    record, _ = read_export(export)
    about, begins = as_alone(pool, export)
    assert about.settings is not None  # only a Group has no settings, and it is never pooled
    storage = pool.info.spec.storage
    storage = None if storage is None else storage.of(record.name, about.settings)
    spec = directory.build_spec(record.kind, begins.first, begins.code, about.settings, storage, record.namespace)
    name = record.name.removeprefix(f"{record.namespace}{SEPARATOR}") if record.namespace else record.name
    moved_before = storage is not None and is_stored(storage.place)
    info = make(name, replace(spec, origin=origin, moved=record.leaves), directory, True, meant_to_end=True)
    if info.spec.origin != origin:
        raise EnvironmentProblem("another object has its name; stop one of them")
    if pool.ask(MOVED, origin, cloudpickle.dumps(info)):
        logger.warning("%r has processes of its own from now on: %s", record.name, record.leaves)
    elif not moved_before and info.spec.birth == spec.birth:
        # It was stopped meanwhile. One that another mover made may only have been lost, and forgotten by the pool.
        info.stop()
