"""Copies of Python values for other processes, and why something can not be copied."""

from __future__ import annotations

import copyreg
import pickle
import sys
from collections.abc import Callable, Iterator
from functools import _lru_cache_wrapper, cached_property, lru_cache
from typing import Any

import cloudpickle
import msgspec

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.serde.conversion import has_module
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.pickling import Pickler, dumps, load_repairing, recreate_exception

PLAIN = frozenset({type(None), bool, int, float, str, bytes})
"""Types whose values MessagePack copies as well as pickle, in a quarter of the time."""
PICKLED = pickle.dumps(None, pickle.HIGHEST_PROTOCOL)[:1]
"""The first byte of what pickle wrote, and of nothing else that `dump` gives."""
CHANGEABLE = 4
"""Pickle's protocol whose arrays can all be changed. After the next one those can not that could not before, as those
that come out of Ray's object store."""
SEARCHED = 100
"""Parts that are taken apart to find the one that can not be copied; a state may be nested without end."""


if sys.version_info < (3, 12):  # there it has a lock, with which no class of a script can be sent

    def _reduced(made: cached_property[Any]) -> tuple[Any, ...]:
        return cached_property, (made.func,), {"attrname": made.attrname, "__doc__": made.__doc__}

    copyreg.pickle(cached_property, _reduced)


def _reduced_cache(made: Any) -> Any:
    """As a name, or if only a script has that, as the function, with an empty cache."""
    if has_module(made) and made.__module__ not in cloudpickle.list_registry_pickle_by_value():
        return made.__reduce__()
    return _cache, (made.__wrapped__, made.cache_parameters())


def _cache(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return lru_cache(**parameters)(function)


cloudpickle.CloudPickler.dispatch_table[_lru_cache_wrapper] = _reduced_cache

_exception = recreate_exception
"""The name that pickles of 5ff93e9 have for it."""


def dump(value: Any, what: str, plain: bool = False, protocol: int = pickle.HIGHEST_PROTOCOL) -> bytes:
    """A value for other processes: by pickle, or where that does not do, as for classes of a script, by cloudpickle.

    Args:
        what: its name, for the error.
        plain: all parts of it are plain, and it may come back with lists for tuples.
    Raises:
        UsageError: it can not be pickled.
    """
    try:
        if plain or type(value) in PLAIN:
            return ENCODE(value)
        data = dumps(value, protocol, Pickler)
        if data.find(b"__main__") < 0:  # a third of the time that "in" takes
            return data
    except Exception:  # whatever it was, cloudpickle says it again
        pass
    try:
        return dumps(value, protocol)
    except Exception as error:
        raise UsageError(f"{what} can not be sent to other processes: {error}") from error


def load(data: bytes) -> Any:
    """Return the value that `dump` was given."""
    return pickle.loads(data) if data[:1] == PICKLED else _decode(data)


def load_snapshot(data: bytes) -> Any:
    """Load the state in a snapshot, also if 5ff93e9 wrote an exception into it that pickle cannot recreate."""
    try:
        return load(data)
    except TypeError:
        return load_repairing(data)


def check_loads(value: Any, data: bytes) -> None:
    """Check that ``data``, the pickle of ``value``, loads. If not, raise UsageError with the attribute's name."""
    try:
        load(data)
    except Exception as error:
        expect_copies(value)
        raise UsageError(f"{type(value).__name__} can not be copied to other replicas: {error}") from error


def expect_copies(value: Any) -> None:
    """Raise UsageError, which names the attribute, if a copy of ``value`` can not be made or differs."""
    if (problem := _problem(value)) is None:
        return
    name = type(value).__name__
    found = [(name, value, problem)]
    seen = {id(value)}
    for where, part, why in found:  # which grows on the way
        problems = [(*inner, _problem(inner[1])) for inner in parts(where, part)]
        stuck = [(name, value, said) for name, value, said in problems if said is not None]
        if not stuck:
            name, problem = where, why
            break
        if len(found) > SEARCHED:
            break
        found += [each for each in stuck if id(each[1]) not in seen]
        seen |= {id(each[1]) for each in stuck}
    raise UsageError(
        f"{name} can not be copied to other replicas: {problem}; make it in the method that uses it, "
        "or leave it out of the state by __getstate__"
    )


def _problem(value: Any) -> str | None:
    try:
        return None if digest(load(dump(value, "it"))) == digest(value) else "the copy differs"
    except UsageError as error:
        return str(error.__cause__).rstrip(".")
    except Exception as error:
        return str(error)


def parts(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """The parts of a value that a program can name, with their names."""
    if isinstance(value, dict):
        yield from ((f"{name}[{key!r}]", part) for key, part in value.items())
    if isinstance(value, list | tuple):
        yield from ((f"{name}[{place}]", part) for place, part in enumerate(value))
    slots = (slot for kind in type(value).__mro__ for slot in getattr(kind, "__slots__", ()))
    for attribute in [*slots, *getattr(value, "__dict__", ())]:
        if hasattr(value, attribute):
            yield f"{name}.{attribute}", getattr(value, attribute)


_decode = msgspec.msgpack.Decoder().decode
