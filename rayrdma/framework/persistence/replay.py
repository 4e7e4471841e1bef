"""Replays the stored calls of a stand-alone actor. A replay runs user code, so call these functions in a subprocess.

If the actor cannot be restored faithfully, they raise `SystemExit` with a one-line message for the parent process.
"""

from __future__ import annotations

import logging
import secrets
import shlex
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial

import cloudpickle
import msgspec

from rayrdma.framework.code.bundle import read_code
from rayrdma.framework.code.cross_version import (
    FOREIGN_CODE_MESSAGE,
    check_no_foreign_calls,
    check_no_foreign_code,
    dumps,
    forbid_pickled_code,
    has_pickled_code,
)
from rayrdma.framework.code.importer import BundleImporter, make_class_loader
from rayrdma.framework.common.subprocess_call import begin_step
from rayrdma.framework.core.consensus.entries import LogShape, MemorySet
from rayrdma.framework.core.consensus.interface import NO_STATE, TICK, Moment
from rayrdma.framework.core.coroutines.call_table import SENDER
from rayrdma.framework.core.coroutines.dropping import DroppingMachine, LeaderlessMachine
from rayrdma.framework.core.coroutines.protocol import Tick
from rayrdma.framework.core.coroutines.restoring import FramesRefused, RestoringMachine
from rayrdma.framework.core.coroutines.scheduler import call_record
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.lifecycle.replay import Replay, read_stored_batch
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.serde.calls import MISSING_CODE_ERRORS
from rayrdma.framework.core.serde.decimal_settings import ActorDecimals
from rayrdma.framework.core.serde.finalizers import disarm
from rayrdma.framework.core.serde.refusals import tolerating_resources
from rayrdma.framework.core.serde.script_classes import explain_unloadable
from rayrdma.framework.core.serde.state import state_pieces
from rayrdma.framework.core.serde.values import (
    check_copyable,
    check_loads,
    find_copy_problem,
    load_snapshot,
    refusing_losses,
)
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.identity import identity_of
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outcomes import replay_remedy
from rayrdma.framework.core.state_machine.snapshot_format import join_snapshot, split_snapshot
from rayrdma.framework.earlier.early_pickles import EARLY_PICKLES, imitate
from rayrdma.framework.earlier.formats import KEY_SUFFIX
from rayrdma.framework.persistence.isolation import isolate_if_checking
from rayrdma.framework.persistence.records import PYTHON_RELEASE, PYTHON_VERSION, Snapshot, read_snapshot
from rayrdma.framework.persistence.second_replay import confirm
from rayrdma.framework.spec.settings import is_primitive_kind
from rayrdma.framework.storage.journal import StoredState
from rayrdma.framework.watch.guard import guard_copies
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.blob import blob_in_heap
from rayrdma.transports.blobs.pickles import join_pickle
from rayrdma.version import FORMAT

LOADING_STEP, PICKLING_STEP = "loading its state", "pickling its state"
STEP_TIMEOUT_S = 600.0
"""The timeout for loading or pickling a state, and for replaying a batch whose original duration was not stored."""
BATCH_TIMEOUT_S, MAX_BATCH_SLOWDOWN = 120.0, 30
"""A replayed batch may take `BATCH_TIMEOUT_S`, plus `MAX_BATCH_SLOWDOWN` times its original duration."""
OTHER_PYTHON = "the actor was restored with another version of Python"
DROP_THERE = "run this command with the Python and the libraries that stored the actor"

logger = logging.getLogger(__name__)


@tolerating_resources()
def replay(
    shape: LogShape,
    stored: StoredState,
    name: str,
    accept: bool = False,
    drops: bool = False,
    avoids_tail: bool = False,
    keeps_history: bool = False,
    is_check: bool = False,
) -> Snapshot:
    """Replay an actor's stored state, and return the result as the snapshot from which the next cluster starts.

    Args:
        accept: whether to keep the result of a replay that differs from the acknowledged calls.
        drops: whether to end the waiting calls and tasks, even if their frames cannot be loaded.
        avoids_tail: whether the result should have no commands to replay, as far as that needs no eviction.
        keeps_history: whether to prepare for a resulting state that cannot be pickled.
        is_check: whether the result is discarded.
    """
    guard_copies()
    snapshot = read_snapshot(stored.state)
    if other_python := snapshot.python != PYTHON_VERSION:
        forbid_pickled_code(snapshot.kind)
    modules = BundleImporter(name)
    snapshot.imitate_writer()
    with _explaining_load_errors(snapshot, name, drops):
        machine = _initial_machine(modules, snapshot, name, drops)
        if keeps_history:
            machine.keep_history()
        pending_before = machine.outbox.next_own_number
        apply_batches(replayed := start_replay(machine, shape, snapshot), stored, snapshot)
    imitate(EARLY_PICKLES)
    if isinstance(machine, DroppingMachine) and machine.unreplayed:
        raise SystemExit(f"{machine.unreplayed} has run since its frame was stored, and cannot run here; {DROP_THERE}")
    for difference in replayed.differences().values():
        if not accept:
            raise SystemExit(f"{difference}; {replay_remedy(name)}")
        logger.warning("accepted for %r: %s", name, difference)
    warn_unverified(name, replayed)
    # The real actor of a check still has the calls that end below, and will run their cleanup itself. So will one whose
    # restore is refused. Only an operator's command may cut a cleanup short.
    is_requested = drops or accept
    if is_check or (other_python and not is_requested):
        machine.execution.add_guard()
    failed_cleanup = Counter[str]()
    if isinstance(machine, LeaderlessMachine) and not is_check:
        machine.failed_cleanup = failed_cleanup
    if isinstance(machine, DroppingMachine):
        _drop_coroutines(machine, name, replayed.time)
    new_base_reason = ""
    if other_python:  # the base may hold code that was pickled by the other version
        new_base_reason = OTHER_PYTHON
    elif replayed.differences():  # the tail may hold the call that has differed, and the next restore would replay it
        new_base_reason = "a replay of the actor that differed was accepted"
    try:
        first = _first_snapshot(machine, replayed.time, new_base_reason, avoids_tail)
    except UsageError as error:
        problem = found.cause if (found := find_copy_problem(machine.value)) else str(error)
        first = machine.snapshot_with_history(b"")  # G4
        if new_base_reason or drops or (keeps_history and not first):
            raise SystemExit(_explain_unpicklable_state(problem, modules, shape, stored, name)) from error
        if not first:
            return replay(shape, stored, name, accept, drops, avoids_tail, keeps_history=True, is_check=is_check)
        logger.warning("%r takes no writes until a call removes a value, because %s", name, problem)
    if not (is_requested or is_check) and (failed_cleanup or machine.execution.was_stopped):
        raise SystemExit(
            f"the cleanup of a waiting call or task cannot run in a restore with another Python; {_drop_remedy(name)}"
        )
    for problem, count in failed_cleanup.items():
        times = f" ({count} times)" if count > 1 else ""
        logger.warning("%r: a cleanup block has ended early%s, so finish its work by hand: %s", name, times, problem)
    code = read_code(machine.version) if machine.version else snapshot.code
    if other_python:
        _check_only_own_code(machine, first)
        code = msgspec.structs.replace(code, kind=dumps(type(machine.value)))
    stuck = 0 < pending_before == machine.outbox.next_own_number
    if not (stored.slot or stored.batches):  # this epoch has tried no message, because each try begins in the log (M4)
        stuck = stuck and snapshot.stuck
    return Snapshot(
        snapshot.kind, code, first, b"", replayed.time, origin=snapshot.origin, stuck=stuck, moved=snapshot.moved
    )


@tolerating_resources()
def check_opens(snapshot: Snapshot, name: str) -> None:
    """Check that a result of `replay` can be loaded in this process too."""
    with _explaining_load_errors(snapshot, name, drops=False):
        if _initial_machine(BundleImporter(name), snapshot, name).execution.unreproduced:
            raise FramesRefused("replaying the calls that recreate its coroutines produces a different state")


@contextmanager
def _explaining_load_errors(snapshot: Snapshot, name: str, drops: bool) -> Iterator[None]:
    try:
        yield
    except FramesRefused as error:
        if snapshot.python != PYTHON_VERSION and snapshot.kind.startswith("__main__."):  # no drop would help
            raise SystemExit(FOREIGN_CODE_MESSAGE) from error
        raise SystemExit(f"{error}; {DROP_THERE if drops else _drop_remedy(name)}") from error
    except MISSING_CODE_ERRORS as error:
        if not is_primitive_kind(snapshot.kind):
            raise
        # A primitive stores no class of its items, so it has used those of this job.
        raise SystemExit(explain_unloadable(error)) from error


def _drop_remedy(name: str) -> str:
    command = shlex.join(("rayrdma", "drop-coroutines", name))
    return f"use the version that stored it, or give up the waiting calls and tasks with `{command}`"


def _drop_coroutines(machine: DroppingMachine, name: str, time_ns: int) -> None:
    begin_step("dropping its coroutines", STEP_TIMEOUT_S)
    try:
        actions = machine.drop_coroutines(_new_moment(time_ns))
    except UsageError as error:
        problem = found.cause if (found := find_copy_problem(machine.value)) else str(error)
        raise SystemExit(f"{problem}; {DROP_THERE}") from error
    for action in actions:
        logger.warning("%r: %s", name, action)


def _check_only_own_code(machine: ActorMachine, first: bytes) -> None:
    """Raise `SystemExit` if a machine's snapshot, which is labelled with this Python, needs another's bytecode."""
    check_no_foreign_code(split_snapshot(first)[1])
    scheduler = machine.scheduler if isinstance(machine, RestoringMachine) else None
    suspended = [] if scheduler is None else [call_record(task).arguments for task in scheduler.calls.values()]
    check_no_foreign_calls(machine.outbox, suspended)


def _new_moment(time_ns: int) -> Moment:
    return Moment(time_ns, 0, key=secrets.token_bytes(32) + KEY_SUFFIX, format=FORMAT)


def _first_snapshot(machine: ActorMachine, time_ns: int, new_base_reason: str, avoids_tail: bool) -> bytes:
    """Return the snapshot of a replayed actor, without its class version. Cancel its suspended direct calls.

    Args:
        new_base_reason: why the snapshot must have no tail of commands to replay; empty if it may have one.
    """
    if not isinstance(machine, RestoringMachine) or (scheduler := machine.scheduler) is None:
        return join_snapshot(b"", _pickle_state(machine), machine.outbox.snapshot())
    begin_step("cancelling its suspended calls", STEP_TIMEOUT_S)
    moment = _new_moment(time_ns)
    # A restore ends only the calls that the exit of their callers would end.
    tickets = [each for each in scheduler.awaited_tickets() if call_record(scheduler.calls[each]).caller != SENDER]
    results, reason = [*scheduler.table.results], "the actor was restored without its caller"
    # Their cleanup may do I/O, so it waits for a leader, which watches it (E7). No leader can load foreign bytecode.
    arguments = (call_record(scheduler.calls[each]).arguments for each in tickets)
    must_end = new_base_reason == OTHER_PYTHON and any(map(has_pickled_code, arguments))
    tick = Tick(cancel=tickets, forget=results, reason=reason, only_cancels=not must_end)
    machine.call(TICK, tick.arguments, moment)
    if new_base_reason:
        machine.force_base(moment, new_base_reason)
    # Release 0.3.0 has named the code of frames by its hash. Stored again, they survive the next change of Python.
    elif avoids_tail or (machine.has_frames and machine.is_other_release):
        with suppress(UsageError):  # the old base remains valid
            machine.blockers()
    return machine.snapshot_as(b"", partial(_pickle_state, machine))


def _initial_machine(modules: BundleImporter, snapshot: Snapshot, name: str, drops: bool = False) -> ActorMachine:
    begin_step(LOADING_STEP, STEP_TIMEOUT_S)
    modules.use(snapshot.code)
    _, first, outbox, coroutines = split_snapshot(snapshot.first)
    # A method's SystemExit is its result, as it was originally. Only code from another Python must end the replay.
    machine = (AtomicMachine if snapshot.atomic else DroppingMachine if drops else LeaderlessMachine)(
        None, lambda: snapshot.python != PYTHON_VERSION, make_class_loader(modules, snapshot.code)
    )
    isolate_if_checking(partial(_import_class, snapshot))
    machine.identity = identity_of(snapshot.origin, name, "")
    if isinstance(machine, RestoringMachine):
        machine.is_other_release = snapshot.python_release != PYTHON_RELEASE
    if coroutines:
        machine.version = NO_STATE
        machine.restore(snapshot.first)
    else:  # do not pass the value to the constructor, which checks that it can be copied; that is slow if it is large
        machine.value = disarm(load_snapshot(first)) if first else _placeholder(cloudpickle.loads(snapshot.code.kind))
        machine.outbox, machine.decimals = Outbox(outbox), ActorDecimals(machine.value)
    # A snapshot without an actor id comes from an old release, which logged calls without checking that their arguments
    # can be loaded. A load error is then the call's result, not a sign that this host lacks a module.
    machine.arguments_checked = bool(snapshot.origin)
    return machine


def _import_class(snapshot: Snapshot) -> None:
    if snapshot.python == PYTHON_VERSION:
        with suppress(Exception):  # loading the state reports the error
            cloudpickle.loads(snapshot.code.kind)


def _placeholder(cls: type) -> object:
    """Return what stands for an instance until a snapshot replaces it. That compares only the names of the classes."""
    return type(cls.__name__, (), {})()


def start_replay(machine: ActorMachine | Pool, shape: LogShape, snapshot: Snapshot) -> Replay:
    """Advance a state machine from its initial state to a stored snapshot, and return a `Replay` for later batches."""
    host = Host(new_blob=blob_in_heap)
    sessions = create_sessions(
        machine, shape.sessions, MemorySet(0, ()), cache_bytes=1 << 60, eviction_slots=1 << 60, host=host
    )
    sessions.time = snapshot.time
    if snapshot.state:
        sessions.restore(snapshot.state)
    return Replay(sessions)


def apply_batches(replayed: Replay, stored: StoredState, snapshot: Snapshot, count: int | None = None) -> None:
    """Apply the stored batches that follow the snapshot: all of them, or only the first ``count``."""
    batches = (*snapshot.batches, *stored.batches)[:count]
    for slot, data in enumerate(batches, stored.slot - len(snapshot.batches) + 1):
        batch, took_s, batch_format = read_stored_batch(data)
        timeout_s = STEP_TIMEOUT_S if took_s is None else BATCH_TIMEOUT_S + MAX_BATCH_SLOWDOWN * took_s
        begin_step(f"replaying {replayed.describe(batch)}", timeout_s)
        replayed.apply(slot, batch, batch_format)
    if count is None:
        begin_step("hashing its state", STEP_TIMEOUT_S)
        confirm(replayed)


def warn_unverified(name: str, replayed: Replay) -> None:
    """Warn about each replayed call that raised an error typical of a changed library, and cannot be verified.

    Old releases stored no outcomes, so it is unknown whether such a call also raised originally.
    """
    for call, error in replayed.unverified.items():
        if error.startswith(("ImportError", "ModuleNotFoundError", "AttributeError", "NameError", "TypeError")):
            logger.warning(
                "restoring %r: replaying %s raises %s; the release that stored the call did not record whether it "
                "raised originally, so check the actor's state",
                *(name, call, error),
            )


def _pickle_state(machine: ActorMachine) -> bytes:
    """Return the actor's pickled state. Raise UsageError, which names the attribute, if it cannot be copied."""
    begin_step(PICKLING_STEP, STEP_TIMEOUT_S)
    try:
        with refusing_losses(machine.value):
            state = check_no_foreign_code(join_pickle(state_pieces(machine.value), blob_in_heap))
    except Exception:
        check_copyable(machine.value)
        raise
    check_loads(machine.value, state)
    return state


def _explain_unpicklable_state(
    problem: str, modules: BundleImporter, shape: LogShape, stored: StoredState, name: str
) -> str:
    """Return the error message for a replayed state that cannot be pickled.

    A binary search finds the batch that made the state unpicklable. The message names that call, and the command that
    backs up the state just before it.
    """
    snapshot = read_snapshot(stored.state)
    batches = (*snapshot.batches, *stored.batches)

    def after(count: int) -> tuple[ActorMachine, Replay]:
        machine = _initial_machine(modules, snapshot, name)
        apply_batches(replayed := start_replay(machine, shape, snapshot), stored, snapshot, count)
        return machine, replayed

    def is_unsavable(count: int) -> bool:
        try:
            _pickle_state(after(count)[0])
        except UsageError:
            return True
        return False

    if not (count := bisect_left(range(len(batches)), True, key=is_unsavable)):
        return problem
    batch = read_stored_batch(batches[count - 1]).batch
    before = datetime.fromtimestamp(batch.time / 1e9).astimezone() - timedelta(microseconds=2)
    command = shlex.join(("rayrdma", "backup", name, "FILE", "--at", before.isoformat()))
    return (
        f"since {after(count - 1)[1].describe(batch)}, {problem}; back up the state before that call with `{command}`, "
        "and restore it with `rayrdma restore --replace`"
    )
