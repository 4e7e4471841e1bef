"""Serializes Python values for other processes, and finds the attribute at fault if a value cannot be copied."""

from __future__ import annotations

import copyreg
import pickle
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import _lru_cache_wrapper, cached_property, lru_cache
from inspect import unwrap
from itertools import islice
from types import FunctionType
from typing import Any, NamedTuple

import cloudpickle
import msgspec

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.serde.awaitables import loading_into
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.definitions import is_importable, used_globals
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.pandas_objects import is_pandas
from rayrdma.framework.core.serde.paths import named_parts
from rayrdma.framework.core.serde.payloads import mentions
from rayrdma.framework.core.serde.pickling import Pickler, Reducers, dumps, load_keeping_classes, recreate_exception
from rayrdma.framework.core.serde.records import RecordUnpickler, fill_fields, is_primitive
from rayrdma.framework.core.serde.references import RECEIVER, follows
from rayrdma.framework.core.serde.refusals import CannotKeep, Leak, collecting_losses, is_tolerated, report_loss
from rayrdma.framework.core.serde.script_classes import CLASS_BY_VALUE, ReceivingUnpickler
from rayrdma.framework.core.serde.state import PICKLERS, NestedTooDeeply, NewPickler, portable_pieces
from rayrdma.framework.core.serde.state_parts import reducer_for
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.old_pickles import load_repairing
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE, Piece
from rayrdma.process_state import per_process
from rayrdma.transports.blobs.blob import MIN_BLOB_BYTES, NewBlob
from rayrdma.transports.blobs.bundle import BUNDLE_PREFIX, is_bundle
from rayrdma.transports.blobs.pickles import Unpickler

MSGPACK_TYPES = frozenset({type(None), bool, int, float, str, bytes})
"""The types that MessagePack copies as faithfully as pickle does, in a quarter of the time."""
PICKLE_PREFIX = pickle.dumps(None, pickle.HIGHEST_PROTOCOL)[:1]
"""The first byte of a pickle. No MessagePack output of `dump` starts with it, so it identifies the encoding."""

PICKLE_PREFIXES = frozenset({PICKLE_PREFIX, BUNDLE_PREFIX[:1]})
"""The first bytes of a pickle and of a bundle."""
MAX_INSPECTED_PARTS = 100
"""The maximum number of nested values to inspect for the one that cannot be copied. Nesting may be unbounded."""
_lasting_losses: set[str] = per_process(set)
"""The kinds of loss that `refusing_losses` has found in a state's copy too."""


# Before Python 3.12, a cached_property holds a lock, so a script's class that has one could not be pickled.
if sys.version_info < (3, 12):

    def _reduce_cached_property(wrapper: cached_property[Any]) -> tuple[Any, ...]:
        return cached_property, (wrapper.func,), {"attrname": wrapper.attrname, "__doc__": wrapper.__doc__}

    copyreg.pickle(cached_property, _reduce_cached_property)


def _reduce_lru_cache(wrapper: Any) -> Any:
    """Reduce an ``lru_cache`` function for pickling: by name if it is importable, else by value with an empty cache."""
    if is_importable(wrapper) and wrapper.__module__ not in cloudpickle.list_registry_pickle_by_value():
        return wrapper.__reduce__()
    return _cache, (wrapper.__wrapped__, wrapper.cache_parameters())


def _cache(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return lru_cache(**parameters)(function)


cloudpickle.CloudPickler.dispatch_table[_lru_cache_wrapper] = _reduce_lru_cache

_exception = recreate_exception
"""The name by which pickles of release 5ff93e9 refer to `recreate_exception`."""


def dump(
    value: Any, what: str, plain: bool = False, reducers: Reducers | None = None, new_blob: NewBlob | None = None
) -> bytes:
    """Serialize a value for other processes.

    Scalars use MessagePack. Other values use pickle, or cloudpickle if pickle is not enough, as for a script's classes.

    Args:
        what: a name for the value, for the error message.
        plain: whether the value holds only scalars, so that MessagePack can be used. Tuples then load as lists.
        reducers: as in `Pickler`.
        new_blob: if given, a large value becomes a bundle, which is always a pickle.
    Raises:
        UsageError: the value cannot be pickled.
    """
    try:
        if plain or type(value) in MSGPACK_TYPES:
            data = ENCODE(value)
            if new_blob is None or len(data) < MIN_BLOB_BYTES:
                return data
        data = dumps(value, Pickler, reducers, new_blob)
        # A pickle that refers to __main__ needs cloudpickle, because other processes cannot import that module.
        if not mentions(data, b"__main__"):
            return data
        del data
    except Exception:  # if cloudpickle fails too, its error is reported below
        pass
    try:
        return dumps(value, reducers=reducers, new_blob=new_blob)
    except Exception as error:
        raise UsageError(f"{what} cannot be sent to other processes: {error}") from error


def load(data: bytes) -> Any:
    """Deserialize a value that `dump` has serialized."""
    first = data[:1]
    if first not in PICKLE_PREFIXES:
        return _decode(data)
    return pickle.loads(data) if first == PICKLE_PREFIX else Unpickler(data).load()


def load_received(data: bytes, kind: type | None = None) -> Any:
    """Load arguments or a result, with the receiver's own versions of a script's classes, and their defaults.

    Args:
        kind: the class of the actor that receives the value; None if a caller does.
    """
    if data[:1] not in PICKLE_PREFIXES:
        return _decode(data)
    token = RECEIVER.set(kind)
    try:
        if not mentions(data, CLASS_BY_VALUE):
            return RecordUnpickler(data).load() if mentions(data, pickle.STACK_GLOBAL) and _fills(kind) else load(data)
        value = (unpickler := ReceivingUnpickler(data, kind)).load()
        if _fills(kind):
            fill_fields(unpickler.memo.copy().values())
        return value
    finally:
        RECEIVER.reset(token)


def _fills(kind: type | None) -> bool:
    # A primitive only passes its items on, and its release may be older than both the sender's and the reader's.
    return follows(rules.PICKLES_BY_NAME) and not (kind is not None and is_primitive(kind))


def load_own(data: bytes) -> Any:
    """Load what this process has just dumped. `load` would give a script's classes methods with frozen globals."""
    return load_keeping_classes(data) if data[:1] in PICKLE_PREFIXES else _decode(data)


def load_snapshot(data: bytes) -> Any:
    """Load the state in a snapshot, even if release 5ff93e9 wrote an exception into it that pickle cannot recreate."""
    try:
        return without_collections(load, data)
    except TypeError:
        if is_bundle(data):  # that release wrote none
            raise
        return load_repairing(data)


def dump_state(value: Any, picklers: Sequence[NewPickler] = PICKLERS, is_strict: bool = False) -> list[Piece]:
    """Pickle an actor's state, as consecutive pieces. If that fails, raise a UsageError that names the attribute."""
    with refusing_losses(value):
        try:
            return portable_pieces(value, picklers, is_strict)
        except Exception as error:
            check_copyable(value, is_strict)
            raise UsageError(f"{type(value).__name__} cannot be sent to other processes: {error}") from error


@contextmanager
def refusing_losses(value: Any) -> Iterator[None]:
    """Raise UsageError if the copy of a state that the ``with`` block pickles or loads would lack a part.

    The state then counts as one that cannot be pickled, so the calls that have created the part are kept instead.
    """
    with collecting_losses() as losses:
        yield
    if refused := _first_refused(value, losses):
        raise UsageError(refused)
    for kind, message in losses.items():
        report_loss(kind, message)


def are_acceptable(losses: Collection[str]) -> bool:
    """Return whether these kinds of loss are known to need only a warning."""
    # A fault that each copy has too, such as a __del__, may be in a stored state, which must remain usable.
    return _lasting_losses.issuperset(losses) or is_tolerated()


def may_block_tasks(losses: Collection[str]) -> bool:
    """Return whether `find_lost_part` may object to one of these kinds of loss."""
    return not are_acceptable(losses) or (not is_tolerated() and Leak in map(type, losses))


def find_lost_part(value: Any) -> str:
    """Return why a task's value must not be copied: it has a credential, or `refusing_losses` refuses it."""
    with collecting_losses() as losses, suppress(Exception), loading_into(ReplicatedLoop()):
        _copy_of(value)
    leaks = (message for kind, message in losses.items() if type(kind) is Leak and not is_tolerated())
    return next(leaks, "") or _first_refused(value, losses)


def _first_refused(value: Any, losses: dict[str, str]) -> str:
    if are_acceptable(losses):
        return ""
    with collecting_losses(), suppress(Exception), loading_into(ReplicatedLoop()):
        copy = _copy_of(value)
        with collecting_losses() as lasting:
            _copy_of(copy)
        _lasting_losses.update(lasting)
    return next((message for kind, message in losses.items() if kind not in _lasting_losses), "")


def _copy_of(value: Any, is_strict: bool = False) -> Any:
    return load_own(b"".join(portable_pieces(value, is_strict=is_strict)))


def check_loads(value: Any, data: bytes, load: Callable[[bytes], object] = load) -> None:
    """Check that ``data``, the pickle of ``value``, loads. If not, raise UsageError with the attribute's name."""
    with refusing_losses(value):
        try:
            load(data)
        except Exception as error:
            check_copyable(value)
            raise UsageError(f"{type(value).__name__} cannot be copied to other replicas: {error}") from error


class CopyProblem(NamedTuple):
    """Why a value cannot be copied, and what to write instead if there is specific advice."""

    cause: str
    advice: str = ""
    is_too_deep: bool = False


def check_copyable(value: Any, is_strict: bool = False) -> None:
    """Raise UsageError if ``value`` cannot be copied, or if its copy differs. The message names the attribute.

    Args:
        is_strict: whether to also refuse the parts that can be pickled, but whose copies behave differently.
    """
    if problem := find_copy_problem(value, is_strict):
        check_globals(type(value))
        advice = problem.advice or "create it where it is used, which for a connection is a @rayrdma.step"
        raise UsageError(f"{problem.cause}; {advice}")


def find_copy_problem(value: Any, is_strict: bool = False) -> CopyProblem | None:
    """Return which attribute of ``value`` cannot be copied and why, or None if the copy is faithful."""
    if (problem := _copy_error(value, is_strict)) is None:
        return None
    found = [(type(value).__name__, value, problem)]
    seen = {id(value)}
    for name, part, problem in found:  # breadth-first: the loop appends to the list
        kind: type = type(part)
        # The private attributes of these explain nothing.
        is_opaque = reducer_for(kind) or is_pandas(kind) or hasattr(kind, "__array_interface__")
        parts = () if is_opaque else named_parts(name, part)
        problems = ((*inner, _copy_error(inner[1], is_strict)) for inner in parts)
        failing = [*islice(((path, inner, why) for path, inner, why in problems if why), MAX_INSPECTED_PARTS)]
        if not failing:
            break
        found += [each for each in failing if id(each[1]) not in seen]
        seen |= {id(each[1]) for each in failing}
        # Each further level of a deep value would fail too, at the cost of another copy.
        if len(found) > MAX_INSPECTED_PARTS or (found[1:] and found[1][2].is_too_deep):
            name, _, problem = found[1]
            break
    return problem._replace(cause=f"{name} cannot be copied to other replicas: {problem.cause}")


def check_globals(cls: type) -> None:
    """Raise UsageError if a class cannot be copied because of a global, which is pickled with the code that uses it."""
    if (problem := _copy_error(cls)) is None:
        return
    members = (member for base in cls.__mro__ if not is_importable(base) for member in vars(base).values())
    functions = [each for member in members if isinstance(each := getattr(member, "__func__", member), FunctionType)]
    for function in functions:  # the loop appends the functions that they call
        for name, value in used_globals(function).items():
            value = unwrap(value) if callable(value) else value  # a step or a cached function has globals too
            if isinstance(value, FunctionType) and value not in functions and not is_importable(value):
                functions.append(value)
            elif not callable(value) and _copy_error(value) == problem:
                raise UsageError(
                    f"{function.__qualname__} uses the global {name}, which cannot be copied to other replicas: "
                    f"{problem.cause}; create it in the method or in a @rayrdma.step, or move it to another module and "
                    f"write module.{name}"
                )


def _copy_error(value: Any, is_strict: bool = False) -> CopyProblem | None:
    try:
        with collecting_losses() as losses:
            is_equal = digest(_copy_of(value, is_strict)) == digest(value)
    except CannotKeep as error:
        return CopyProblem(str(error), error.advice, isinstance(error, NestedTooDeeply))
    except Exception as error:
        return CopyProblem(str(error).rstrip("."))
    if is_strict and losses:  # only loading finds these
        cause, *advice = next(iter(losses.values())).rsplit("; ", 1)
        return CopyProblem(cause, "".join(advice))
    return None if is_equal else CopyProblem("the copy differs")


_decode = msgspec.msgpack.Decoder().decode
