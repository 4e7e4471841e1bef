"""Finds and replays stored pools, and converts pooled actors to the format of stand-alone ones.

A pool keeps a *record* for each member: the pickled state, and any calls that this state does not reflect yet.

A replay runs user code, so it happens in a subprocess, where `SystemExit` reports a one-line error to the parent. This
module needs no Ray.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

import msgspec

from rayrdma.framework.code.bundle import NO_CODE, read_code
from rayrdma.framework.code.cross_version import (
    check_no_foreign_calls,
    check_no_foreign_code,
    dumps,
    forbid_pickled_code,
)
from rayrdma.framework.code.importer import BundleImporter, make_pool_class_loader
from rayrdma.framework.common.subprocess_call import StepAborted, begin_step, call_in_subprocess
from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.framework.core.consensus.outages import downtime_ns
from rayrdma.framework.core.inspection.display import printable
from rayrdma.framework.core.lifecycle.replay import Replay
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass
from rayrdma.framework.core.pools.pool_machine import EMPTY_POOL_SNAPSHOT, Pool
from rayrdma.framework.core.serde.refusals import tolerating_resources
from rayrdma.framework.core.state_machine.outcomes import ReplayDiffers, replay_remedy
from rayrdma.framework.core.state_machine.snapshot_format import join_snapshot
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.formats import LaterFormat
from rayrdma.framework.persistence.isolation import as_check, isolate_if_checking
from rayrdma.framework.persistence.pool_listing import list_members
from rayrdma.framework.persistence.records import (
    PYTHON_VERSION,
    Description,
    Snapshot,
    read_description,
    read_last_heartbeat,
    read_snapshot,
)
from rayrdma.framework.persistence.replay import (
    LOADING_STEP,
    PICKLING_STEP,
    STEP_TIMEOUT_S,
    apply_batches,
    check_opens,
    replay,
    start_replay,
    warn_unverified,
)
from rayrdma.framework.persistence.second_replay import call_confirmed
from rayrdma.framework.spec.limits import NO_LIMIT, POOL_SHAPE, shape_for
from rayrdma.framework.spec.settings import POOL_KIND, Settings, is_primitive_kind
from rayrdma.framework.storage.files import open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import SignOfLife, StoredState
from rayrdma.framework.storage.journal_reader import read_latest_state
from rayrdma.framework.storage.operations import Epochs
from rayrdma.framework.storage.paths import actor_path_of, display_path
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.process_state import per_process
from rayrdma.system.steady_clock import monotonic
from rayrdma.version import FORMAT

T = TypeVar("T")
POOL_NAME_PREFIX = "rayrdma.pool."
"""The prefix of a pool's actor name. The name that users pass as ``pool=`` follows it."""
POOL_NAME_PATTERN = r"[A-Za-z0-9-]{1,60}"
"""The valid values of ``pool=``."""
MAX_LISTED_NAMES = 20
"""The maximum number of actor names that an error message lists."""
NAME_CACHE_TTL_S = 10.0
"""How long `cached_member_classes` may return cached names for a pool that is running in another cluster."""

_POOL_DIRECTORY = re.compile(r"(?m)^rayrdma-pool-([\w-]+)-[0-9a-f]{12}$")

logger = logging.getLogger(__name__)
_member_name_cache: dict[str, tuple[tuple[list[int], SignOfLife | None], float, dict[str, str]]] = per_process(dict)
read_export = msgspec.msgpack.Decoder(tuple[MemberRecord, PooledClass]).decode


def stored_pools(storage_path: str, ended: bool = False) -> dict[str, str]:
    """Return the path of each pool in a storage path, by name. With ``ended``, include pools that were stopped."""
    folders = _POOL_DIRECTORY.findall("\n".join(open_storage_files(storage_path).list_entries() or ()))
    paths = {POOL_NAME_PREFIX + pool: actor_path_of(storage_path, POOL_NAME_PREFIX + pool) for pool in folders}
    return {name: path for name, path in paths.items() if ended or is_stored(path)}


def is_stored(path: str) -> bool:
    """Return whether an actor or pool is stored at a path, even a damaged one."""
    try:
        return read_description(path) is not None
    except EnvironmentProblem:  # something is stored but damaged; the code that reads it will report that
        return True


def read_stored_state(path: str) -> StoredState | None:
    """Return the latest stored state of the actor or pool at a path, or None if nothing is stored."""
    files = open_storage_files(path)
    return run_storage_steps(files, read_latest_state(sorted(files.execute(Epochs()), reverse=True)))


def call_on_stored_pool(path: str, stored: StoredState, function: Callable[[Pool], T]) -> T:
    """Replay a stored pool in a subprocess, call ``function`` on the pool there, and return the result.

    The pool's own restore replays the same calls, so this replay has no network, and repeats no effect.

    Raises:
        EnvironmentProblem: the pool cannot be opened on this host.
    """
    on_pool = partial(as_check, partial(_with_pool, function, stored, _pool_name(path)))
    try:
        snapshot = read_snapshot(stored.state)
        call = partial(call_in_subprocess, hash_seed=snapshot.hash_seed, optimize=snapshot.optimize)
        result = call_confirmed(call, on_pool)
    except LaterFormat as error:
        result = str(error)
    if isinstance(result, str):
        raise EnvironmentProblem(f"the actors in {display_path(path)} cannot be opened here: {result}")
    return result[0]


def _pool_name(path: str) -> str:
    return POOL_NAME_PREFIX + "".join(_POOL_DIRECTORY.findall(display_path(path).rpartition("/")[2]))


@tolerating_resources()
def _with_pool(function: Callable[[Pool], T], stored: StoredState, name: str) -> tuple[T]:
    pool, _ = _replay_and_verify(stored, name)
    begin_step(LOADING_STEP, STEP_TIMEOUT_S)
    try:
        return (function(pool),)
    except RayrdmaError as error:
        raise SystemExit(str(error)) from error


def format_name_list(names: Iterable[str]) -> str:
    """Return the first `MAX_LISTED_NAMES` names in sorted order as one line for an error message, or "none"."""
    shown = [name if printable(name) == name else repr(name) for name in sorted(names)[: MAX_LISTED_NAMES + 1]]
    return ", ".join(shown[:MAX_LISTED_NAMES]) + (" and more" if len(shown) > MAX_LISTED_NAMES else "") or "none"


def read_member_classes(path: str) -> dict[str, str]:
    """Return the class name of each actor in a stored pool, by actor name. No stored code runs."""
    stored = read_stored_state(path)
    try:
        return {} if stored is None else {record.name: record.kind for record in list_members(stored)}
    except LaterFormat as error:
        raise LaterFormat(f"the actors in {display_path(path)} cannot be opened here: {error}") from None


def cached_member_classes(path: str) -> dict[str, str]:
    """Return the class name of each actor in a stored pool, by actor name, cached until the pool runs again.

    While the pool is running in another cluster, the result may be up to `NAME_CACHE_TTL_S` seconds old.
    """
    files = open_storage_files(path)
    epochs, heartbeat = sorted(files.execute(Epochs())), read_last_heartbeat(files)
    if path in _member_name_cache:
        (known_epochs, known_heartbeat), read_at, names = _member_name_cache[path]
        if known_epochs == epochs and (known_heartbeat == heartbeat or monotonic() < read_at + NAME_CACHE_TTL_S):
            return names
    _member_name_cache[path] = (epochs, heartbeat), monotonic(), (names := read_member_classes(path))
    return names


def member_load_errors(pool: Pool) -> dict[str, tuple[str, str]]:
    """Try to load each actor of a pool. Return its class name and its load error (empty if none), by actor name."""
    found = {}
    for actor_id, record in pool.records.items():
        load_error = ""
        if record.watched:
            begin_step(f"loading the state of {record.name!r}", STEP_TIMEOUT_S)
            try:
                pool.load_member(actor_id)
            except CodeUnavailable as error:
                load_error = str(error)
        found[record.name] = record.kind, load_error
    return found


def replay_in_subprocess(
    name: str,
    path: str,
    stored: StoredState,
    accept: str = "",
    without: Sequence[str] = (),
    drops: bool = False,
    is_check: bool = False,
) -> Snapshot:
    """Replay a stored actor or pool in a subprocess, and return the result as the first snapshot of a new epoch.

    Args:
        accept: the name of an actor or of the pool whose replay may differ from the acknowledged calls; empty for none.
        without: the names of pooled actors to leave out.
        drops: whether to end the waiting calls and tasks of a stand-alone actor.
        is_check: whether the result is discarded. The replayed calls then have no network, so they repeat no effect.
    Raises:
        EnvironmentProblem: the replay fails on this host, or differs from the acknowledged calls.
    """
    snapshot = read_snapshot(stored.state)
    # The calls are replayed with their own level of -O, because an assert statement may have decided their results.
    call = partial(call_in_subprocess, hash_seed=snapshot.hash_seed, optimize=snapshot.optimize)
    if snapshot.kind == POOL_KIND:
        result = call_confirmed(call, partial(replay_pool, stored, name, accept, without))
        # If pickling one actor hung or crashed, retry without pickling: one actor must not keep the others from being
        # restored (claim P3 in `pool_machine`).
        if isinstance(result, StepAborted) and result.step == PICKLING_STEP:
            result = call_confirmed(call, partial(replay_pool, stored, name, accept, without, packs=False))
    else:
        imitates = snapshot.replays_differently()
        run = partial(replay, shape_for(NO_LIMIT), stored, name, bool(accept), drops, imitates, is_check=is_check)
        result = call_confirmed(call, partial(as_check, run) if is_check else run)
        if imitates and not isinstance(result, str):  # the replicas imitate nothing when they load the result
            result = call(partial(check_opens, result, name), optimize=None) or result
    if isinstance(result, str):
        other = f"; it was stored by {python}" if (python := snapshot.other_python()) and python not in result else ""
        raise EnvironmentProblem(
            f"{name!r} is stored in {display_path(path)}, but cannot be opened here: {result}{other}"
        )
    return result.of_this_python()


@tolerating_resources()
def replay_pool(
    stored: StoredState, name: str, accept: str = "", without: Sequence[str] = (), packs: bool = True
) -> Snapshot:
    """Replay a stored pool in this process, and return the result as the first snapshot of a new epoch.

    Args:
        accept, without: as for `replay_in_subprocess`.
        packs: whether to pickle the actors' states. Otherwise their records keep the calls that were replayed.
    """
    pool, replayed = _replay_and_verify(stored, name, accept, without)
    warn_unverified(name, replayed)
    for record in filter(None, map(pool.find_by_name, without)):
        pool.remove(record.origin)
    # Outages do not count against a ttl, but the next epoch will not know of this epoch's. So move each actor's time of
    # last use forward by the outages since then.
    for record in pool.records.values():
        if record.ttl:
            record.used += downtime_ns(replayed.outages, record.used)
    if packs:  # pickle the states, or the replayed calls would run again later, perhaps under other libraries
        begin_step(PICKLING_STEP, STEP_TIMEOUT_S)
        pool.may_pickle = True
        unpacked = (actor_id for actor_id, record in pool.records.items() if record.since or record.deferred)
        for actor_id in [*pool.loaded, *unpacked]:
            with suppress(CodeUnavailable):  # skip an actor that cannot be loaded; calls to it will report why
                if (member := pool.load_member(actor_id)) is not None:
                    pool.pack(member)
        if not read_snapshot(stored.state).follows(rules.PICKLES_BY_NAME):
            _pickle_primitives_again(pool)
    return Snapshot(POOL_KIND, NO_CODE, pool.snapshot(), b"", replayed.time, origin=read_snapshot(stored.state).origin)


def _pickle_primitives_again(pool: Pool) -> None:
    """Store the names of the Enum members and fields in a pool's primitives, whose classes a later job may edit."""
    for actor_id, record in pool.records.items():
        if record.watched and is_primitive_kind(record.kind):
            with suppress(CodeUnavailable, UsageError):  # a call to that primitive reports the error
                if (member := pool.load_member(actor_id)) is not None:
                    member.set_checkpoint(member.pickled())


def _replay_and_verify(
    stored: StoredState, name: str, accept: str = "", without: Sequence[str] = ()
) -> tuple[Pool, Replay]:
    """Replay a pool, and check each actor's results against the calls that were acknowledged.

    If an actor's replay differs, the pool is replayed again with that actor's calls *withheld*: they stay unexecuted in
    its record, and it rejects new calls, while the other actors continue (claim P3 in `pool_machine`). If the
    difference may have affected other actors, the whole pool is rejected with `SystemExit`.
    """

    def is_accepted(record: MemberRecord | None) -> bool:
        return accept == name or (record is not None and record.name in (accept, *without))

    withheld: set[str] = set()
    while True:
        try:
            pool, replayed = _replay_batches(stored, withheld, is_accepted)
        except ReplayDiffers as error:  # an actor whose calls are withheld was called by another, so both are affected
            raise SystemExit(f"{error.difference}; {replay_remedy(name)}") from error
        differences = replayed.differences()
        refused = {
            actor_id: each for actor_id, each in differences.items() if not is_accepted(pool.records.get(actor_id))
        }
        if not refused:
            break
        if shared := [
            each for actor_id, each in refused.items() if actor_id in withheld or actor_id not in pool.records
        ]:
            raise SystemExit(f"{shared[0]}; {replay_remedy(name)}")
        withheld |= refused.keys()
    for difference in differences.values() if accept else ():
        logger.warning("accepted for %r: %s", accept, difference)
    if (record := pool.find_by_name(accept)) is not None:
        try:
            pool.load_member(record.origin)
        except CodeUnavailable as error:  # the actor's code cannot be loaded, so there is no replay to accept
            raise SystemExit(f"{error}; install the actor's dependencies on this host") from error
    return pool, replayed


def _replay_batches(
    stored: StoredState,
    withheld: Iterable[str] = (),
    is_accepted: Callable[[MemberRecord], bool] = lambda record: False,
) -> tuple[Pool, Replay]:
    """Load a pool's stored snapshot and apply the batches after it. Return the pool, and the `Replay` that checked it.

    Args:
        withheld: the ids of actors whose calls are kept in their records instead of being executed.
        is_accepted: takes the record of an actor whose calls an earlier restore withheld, and returns whether the
            operator accepts their replay even if it differs.
    """
    snapshot = read_snapshot(stored.state)
    if other_python := snapshot.python != PYTHON_VERSION:
        forbid_pickled_code(None)
    snapshot.imitate_writer()
    begin_step(LOADING_STEP, STEP_TIMEOUT_S)
    pool = Pool(make_pool_class_loader(BundleImporter()), lambda: other_python)  # see `replay._initial_machine`
    pool.restore(snapshot.first or EMPTY_POOL_SNAPSHOT)
    pool.may_pickle = False
    pool.markers.suspects = dict.fromkeys(withheld, "its replay differs")
    replayed = start_replay(pool, POOL_SHAPE, snapshot)
    isolate_if_checking(partial(_import_classes, pool))
    unavailable = [record for record in pool.records.values() if record.deferred]
    for record in unavailable:
        if record.outcomes and is_accepted(record):
            _accept_withheld(pool, record)
    apply_batches(replayed, stored, snapshot)
    pool.markers.suspects = {}
    for record in unavailable:  # the time in which an actor rejected calls does not count against its ttl
        record.used = max(record.used, replayed.time)
    # The next snapshot is labelled with this Python version, so it must not contain the old version's bytecode.
    if other_python:
        begin_step(LOADING_STEP, STEP_TIMEOUT_S)
        for actor_id, record in pool.records.items():
            leaves, record.leaves = record.leaves, ""
            if record.watched and (member := pool.load_member(actor_id)) is not None:
                member.set_checkpoint(check_no_foreign_code(member.pickled()))
                check_no_foreign_calls(member.outbox)
            record.leaves = leaves
        for key, pooled in pool.classes.items():
            code = msgspec.structs.replace(read_code(pooled.code), kind=dumps(pool.load(pooled.code, False)))
            pool.classes[key] = msgspec.structs.replace(pooled, code=ENCODE(code))
    return pool, replayed


def _import_classes(pool: Pool) -> None:
    for pooled in pool.classes.values():
        with suppress(Exception):  # loading a member of that class reports the error
            pool.load(pooled.code, False)


def _accept_withheld(pool: Pool, record: MemberRecord) -> None:
    """Execute the calls that an earlier restore withheld from an actor, accept the result, and log any difference."""
    try:
        pool.load_member(record.origin)
    except ReplayDiffers as error:
        logger.warning("accepted for %r: %s", record.name, error.reason)
        pool.accept_replay(record)
    except CodeUnavailable:  # the actor cannot be loaded here, so its calls stay withheld, with their outcomes
        pass


def as_stand_alone(pool: Pool, name: str, settings: Settings | None) -> tuple[Description, Snapshot] | None:
    """Return a pooled actor's description and snapshot as a stand-alone actor, or None if it is not in the pool.

    Args:
        settings: the pool's settings, from which the actor's are derived.
    """
    if (record := pool.find_by_name(name)) is None:
        return None
    record.leaves = ""
    try:
        member = pool.load_member(record.origin)
    except ReplayDiffers as error:
        raise EnvironmentProblem(str(error.difference)) from error
    assert member is not None
    member.use_modules()
    first = join_snapshot(b"", member.pickled_state(), member.outbox.snapshot())
    code = read_code(member.pooled.code)
    snapshot = Snapshot(record.kind, code, first, b"", record.used, record.atomic, origin=record.origin, format=FORMAT)
    return Description(name, record.kind, stand_alone_settings(record, settings)), snapshot


def export_as_stand_alone(export: bytes, settings: Settings | None) -> tuple[Description, Snapshot] | None:
    """Return the description and snapshot, as a stand-alone actor, of an actor that a pool has exported."""
    record, pooled = read_export(export)
    pool = Pool(make_pool_class_loader(BundleImporter()))
    pool.add(record, pooled)
    return as_stand_alone(pool, record.name, settings)


def stand_alone_settings(record: MemberRecord, pool: Settings | None) -> Settings:
    """Return a pooled actor's settings as a stand-alone actor: its pool's, with the options that it has itself."""
    limit = NO_LIMIT if record.state_bytes == shape_for(NO_LIMIT).limit else record.state_bytes
    own = {option: getattr(record, option) for option in ("atomic", "ttl", "verify", "call_deadline")}
    return msgspec.structs.replace(pool or DEFAULT_SETTINGS, state_bytes=limit, **own)


DEFAULT_SETTINGS = Settings(3, 3, None, NO_LIMIT, {}, {}, False)
"""The settings of a pool, and of an actor that was created without options."""
