"""Repeats a simulated run of a user's code, to ensure that what is recorded can be replayed by another process.

Python seeds the hashes of strings anew in each process, and with them the order of a set. A second run in the same
process cannot show that a protocol depends on this order, so a worker process with a fixed *hash seed* repeats the run.

That worker is kept for the next run, as long as a new one would load the same files: it is replaced when the working
directory, the search path or one of the user's files that it has read has changed.
"""

from __future__ import annotations

import hashlib
import io
import os
import pickle
import sys
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from rayrdma.clusters.isolation import WorkerCrashed, WorkerOutdated, call_isolated, keeping_idle_worker
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import resolve_behaviour
from rayrdma.laboratory.inputs.reference import reference_to, resolve
from rayrdma.laboratory.simulator.determinism import TraceLines, check_deterministic, check_hash_independent
from rayrdma.laboratory.used_files import Digests, have_changed, used_files, watching_files
from rayrdma.laboratory.user_files import is_loaded_by_reference
from rayrdma.model.errors import NotGivingWay, RayrdmaError, UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.system.capacity import NotEnoughMemory, require_bytes

T = TypeVar("T")
Classes = Collection[type[Protocol] | type[Behaviour]]

HASH_SEEDS = range(8)
"""The seeds that are tried once a run has differed. A set of two strings has the same order in all, one time in 128."""
WORKER_BYTES = 128 * 2**20
"""What a worker takes before the budget of its run applies: an interpreter, its imports and a negligible run."""

_UNCOPYABLE: WeakKeyDictionary[type[Protocol], Digests] = WeakKeyDictionary()
"""The protocols that no worker runs as this process does, for a reason other than the hash seed.

Each has the files that the worker had read, because an edit may remove that reason.
"""
_is_repeating = False


def is_user_code(classes: Classes) -> bool:
    """Return whether any of the classes is defined outside rayrdma."""
    return not all(each.__module__.startswith("rayrdma.") for each in classes)


def check_repeatable(
    run: Callable[[], TraceLines],
    protocol: type[Protocol],
    seed: int,
    behaviours: Classes = (),
    lines: TraceLines | None = None,
    is_long: bool = False,
) -> None:
    """Check that a run of a user's code gives the same lines again, in this process and in one with another hash seed.

    Args:
        run: repeats the run. It is pickled, and may refer to the protocol and the behaviours.
        lines: those of the first run. If None, that run is made here.
        is_long: whether the run is too costly to be also repeated in this process if the worker has confirmed it.
    Raises:
        ProtocolError: the lines differ. The message shows where, and names the cause.
        NotEnoughMemory: a repetition does not fit.
    """
    classes = [protocol, *behaviours]
    if not is_user_code(classes):
        return
    if lines is None:
        with _silenced():
            lines = run()
    copy = _pickle(run, classes) if _can_start_workers() and not _is_uncopyable(protocol) else None
    if copy is not None:
        require_bytes(WORKER_BYTES, "a second Python process")
    digest, files = (None, {}) if copy is None else _repeat_in_kept_worker(copy)
    is_confirmed = digest is not None and digest == _digest(lines)
    # Only a second run in the same process shows the state that the first one has left behind.
    if not (is_confirmed and is_long):
        with _silenced():
            check_deterministic(protocol, seed, lines, run())
    if copy is not None and not is_confirmed:
        lines_in_worker = _compare_hash_seeds(copy, protocol, seed)
        if lines_in_worker != lines:  # so that a loop over many runs pays for these processes only once
            _UNCOPYABLE[protocol] = files


def keeping_worker() -> AbstractContextManager[None]:
    """Return a context for a first run, in which the worker of an earlier check waits for `check_repeatable`."""
    return keeping_idle_worker(_other_hash_seed(), WORKER_BYTES, _worker_group())


def in_new_processes(call: Callable[[], T]) -> Iterator[T]:
    """Yield the result of ``call`` in a new process for each of the `HASH_SEEDS`, without its output."""
    for hash_seed in HASH_SEEDS if _can_start_workers() else ():
        yield call_isolated(_like_here(call), hash_seed=hash_seed, is_fresh=True)


def _can_start_workers() -> bool:
    # A file without a main guard starts its runs again when a worker loads it, which would start workers for ever.
    # Workers also need Linux, and the simulator does not.
    return not _is_repeating and sys.platform == "linux"


def _other_hash_seed() -> int:
    """Return a hash seed that this process does not have. One of the two is the first of the `HASH_SEEDS`."""
    first, second, *_ = HASH_SEEDS
    return second if os.environ.get("PYTHONHASHSEED") == str(first) else first


def _worker_group() -> Hashable:
    """Return what decides which file an import finds.

    Having a group also keeps out the workers of other calls, which import the user's files without recording them.
    """
    return os.getcwd(), *dict.fromkeys(map(str, sys.path))  # a notebook cell may add its folder each time it runs


def _is_uncopyable(protocol: type[Protocol]) -> bool:
    return protocol in _UNCOPYABLE and not have_changed(_UNCOPYABLE[protocol])


def _repeat_in_kept_worker(copy: bytes) -> tuple[bytes | None, Digests]:
    """Return the digest of the lines under another hash seed, or None if there are none, and the files read."""
    call = _like_here(partial(_digest_of_copy, copy))
    try:
        return call_isolated(call, hash_seed=_other_hash_seed(), group=_worker_group())
    except WorkerCrashed:
        return None, {}


def _compare_hash_seeds(copy: bytes, protocol: type[Protocol], seed: int) -> TraceLines | None:
    """Raise ProtocolError if new processes that differ only in their hash seed give different lines.

    Otherwise return their lines, or None if they cannot run the copy. A difference from this process alone proves
    nothing, because a notebook may have changed a module that a worker imports anew.
    """
    runs = in_new_processes(partial(_lines_of_copy, copy))
    try:
        if (first := next(runs)) is not None:
            for other in filter(None, runs):
                check_hash_independent(protocol, seed, first, other)
    except WorkerCrashed:
        return None
    return first


def _pickle(run: Callable[[], TraceLines], classes: Classes) -> bytes | None:
    """Return a pickle of ``run`` for a worker, or None if its classes use something that cannot be pickled."""
    # A replay loads the file again, and the order of a set may already matter while it does.
    if all(is_loaded_by_reference(each) for each in classes if is_user_code([each])):
        file = io.BytesIO()
        _ReferencePickler(file, classes).dump(run)
        return file.getvalue()
    from rayrdma.actors import by_value  # imported late: needs Linux

    try:
        return by_value.dump(run, classes)
    except UsageError:
        return None


class _ReferencePickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO, classes: Classes) -> None:
        super().__init__(file)
        self._classes = classes

    def reducer_override(self, obj: Any) -> Any:
        if isinstance(obj, type) and obj in self._classes:
            return resolve if issubclass(obj, Protocol) else resolve_behaviour, (reference_to(obj),)
        return NotImplemented


def _like_here(call: Callable[[], T]) -> Callable[[], T]:
    """Wrap a call for a worker that may have been started in another directory, or with another search path."""
    return partial(_call_in_worker, call, os.getcwd(), sys.path)


def _call_in_worker(call: Callable[[], T], directory: str, path: list[str]) -> T:
    global _is_repeating
    os.chdir(directory)
    sys.path[:] = path
    _is_repeating = True
    try:
        with _silenced():
            return call()
    finally:
        _is_repeating = False


def _lines_of_copy(copy: bytes) -> TraceLines | None:
    """Return the lines of a pickled run, or None if this process cannot load it."""
    try:
        run = pickle.loads(copy)
    except Exception:
        return None
    try:
        lines: TraceLines = run()
    except NotEnoughMemory:
        raise
    except NotGivingWay:  # the line at which the watchdog stops a loop varies, and must not count as a difference
        return [b"a step that does not yield"]
    except RayrdmaError as error:  # the run has succeeded once, so this is a difference like any other
        return [str(error).encode()]
    return lines


def _digest_of_copy(copy: bytes) -> tuple[bytes | None, Digests]:
    # Python imports a module only once, so after an edit this worker would confirm the run with the old code.
    if have_changed(used_files()):
        raise WorkerOutdated
    with watching_files():
        lines = _lines_of_copy(copy)
    return None if lines is None else _digest(lines), used_files()


def _digest(lines: TraceLines) -> bytes:
    return hashlib.sha256(b"\n".join(lines)).digest()


@contextmanager
def _silenced() -> Iterator[None]:
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        yield
