"""Replays what is stored of a stand-alone actor. This runs user code, so it belongs in a process of its own.

A function here ends that process with `SystemExit` and one line if the actor cannot be restored faithfully.
"""

from __future__ import annotations

import logging
import shlex
from bisect import bisect_left
from datetime import datetime, timedelta

import cloudpickle
import msgspec

from rayrdma.actors.objects.code.bundle import read_code
from rayrdma.actors.objects.code.cross_version import dumps, expect_no_code
from rayrdma.actors.objects.code.importer import ObjectModules, loading
from rayrdma.actors.objects.common.subprocess_call import begin_step
from rayrdma.actors.objects.persistence.records import PYTHON, Snapshot, read_snapshot
from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.entries import LogShape, MemorySet
from rayrdma.replication.lifecycle.replay import Replay, read_stored_batch
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.pools.sessions import sessions_of
from rayrdma.replication.serde.values import check_loads, expect_copies, load_snapshot
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.atomic import AtomicMachine
from rayrdma.replication.state_machine.outbox import Mail
from rayrdma.replication.state_machine.outcomes import remedy
from rayrdma.replication.state_machine.snapshot_format import join_snapshot, split_snapshot
from rayrdma.storage.journal import Stored

LOADING, SAVING = "loading its state", "pickling its state"
STEP_TIMEOUT_S = 600.0
"""For loading or pickling a state, and for a batch whose duration was not stored."""
BATCH_TIMEOUT_S, BATCH_SLOWDOWN = 120.0, 30
"""A batch may take this long, plus this many times as long as it first took."""

logger = logging.getLogger(__name__)


def replay(shape: LogShape, stored: Stored, name: str, accept: bool = False) -> Snapshot:
    """Return what is stored as the first snapshot of another epoch.

    Args:
        accept: whether to keep the result of a replay that differs from the acknowledged calls.
    """
    snapshot = read_snapshot(stored.state)
    if other_python := snapshot.python != PYTHON:
        expect_no_code(snapshot.kind)
    modules = ObjectModules()
    machine = _first_machine(modules, snapshot)
    waited = machine.mail.next_to_itself
    apply_batches(replayed := start_replay(machine, shape, snapshot), stored, snapshot)
    for difference in replayed.differences().values():
        if not accept:
            raise SystemExit(f"{difference}; {remedy(name)}")
        logger.warning("accepted for %r: %s", name, difference)
    warn_unverified(name, replayed)
    try:
        state = _pickled(machine)
    except UsageError as error:
        raise SystemExit(_unsavable(error, modules, shape, stored, name)) from error
    code = read_code(machine.version) if machine.version else snapshot.code
    if other_python:
        code = msgspec.structs.replace(code, kind=dumps(type(machine.value)))
    first = join_snapshot(b"", state, machine.mail.snapshot())
    stuck = 0 < waited == machine.mail.next_to_itself
    return Snapshot(snapshot.kind, code, first, b"", replayed.time, origin=snapshot.origin, stuck=stuck)


def _first_machine(modules: ObjectModules, snapshot: Snapshot) -> ObjectMachine:
    begin_step(LOADING, STEP_TIMEOUT_S)
    modules.use(snapshot.code)
    _, first, mail = split_snapshot(snapshot.first)
    machine = (AtomicMachine if snapshot.atomic else ObjectMachine)(None, load=loading(modules, snapshot.code))
    # The constructor would check that the value can be copied, which takes long if it is large.
    machine.value = load_snapshot(first) if first else object.__new__(cloudpickle.loads(snapshot.code.kind))
    machine.mail = Mail(mail)
    machine.vetted = bool(snapshot.origin)  # versions that knew no origin also stored calls that nobody could load
    return machine


def start_replay(machine: ObjectMachine | Pool, shape: LogShape, snapshot: Snapshot) -> Replay:
    """Bring a state machine from the first state of an epoch to a stored snapshot."""
    sessions = sessions_of(machine, shape.sessions, MemorySet(0, ()), room=1 << 60, tidy=1 << 60)
    sessions.time = snapshot.time
    if snapshot.state:
        sessions.restore(snapshot.state)
    return Replay(sessions, machine, snapshot.kind)


def apply_batches(replayed: Replay, stored: Stored, snapshot: Snapshot, count: int | None = None) -> None:
    """Apply the batches after the snapshot, or the first ``count`` of them."""
    batches = (*snapshot.batches, *stored.batches)[:count]
    for slot, data in enumerate(batches, stored.slot - len(snapshot.batches) + 1):
        batch, outcomes = read_stored_batch(data)
        timeout_s = STEP_TIMEOUT_S if outcomes is None else BATCH_TIMEOUT_S + BATCH_SLOWDOWN * outcomes.took_s
        begin_step(f"replaying {replayed.describe(batch)}", timeout_s)
        replayed.apply(slot, batch, outcomes)


def warn_unverified(name: str, replayed: Replay) -> None:
    """Log the calls without stored outcomes that have raised an error which points to a missing library."""
    for call, error in replayed.unverified.items():
        if error.startswith(("ImportError", "ModuleNotFoundError", "AttributeError", "NameError", "TypeError")):
            logger.warning(
                "restoring %r: replaying %s raises %s; the release that stored it did not record whether it did so at "
                "first, so check the state",
                *(name, call, error),
            )


def _pickled(machine: ObjectMachine) -> bytes:
    """Return the state as replicas will load it. Raises UsageError with the attribute that cannot be copied."""
    begin_step(SAVING, STEP_TIMEOUT_S)
    try:
        state = dumps(machine.value)
    except Exception:
        expect_copies(machine.value)
        raise
    check_loads(machine.value, state)
    return state


def _unsavable(error: UsageError, modules: ObjectModules, shape: LogShape, stored: Stored, name: str) -> str:
    """Explain a final state that cannot be copied: find the batch that made it so, and the time just before that."""
    snapshot = read_snapshot(stored.state)
    batches = (*snapshot.batches, *stored.batches)

    def after(count: int) -> tuple[ObjectMachine, Replay]:
        machine = _first_machine(modules, snapshot)
        apply_batches(replayed := start_replay(machine, shape, snapshot), stored, snapshot, count)
        return machine, replayed

    def is_unsavable(count: int) -> bool:
        try:
            _pickled(after(count)[0])
        except UsageError:
            return True
        return False

    problem = str(error).partition(";")[0]
    if not (count := bisect_left(range(len(batches)), True, key=is_unsavable)):
        return problem
    batch, _ = read_stored_batch(batches[count - 1])
    before = datetime.fromtimestamp(batch.time / 1e9).astimezone() - timedelta(microseconds=2)
    command = shlex.join(("rayrdma", "backup", name, "FILE", "--at", before.isoformat()))
    return (
        f"since {after(count - 1)[1].describe(batch)}, {problem}; get the state before that call with `{command}`, "
        "and put it back with `rayrdma restore --replace`"
    )
