"""The parameters of the load that the clients put on a service."""

from __future__ import annotations

import math
from typing import ClassVar

from rayrdma.model.errors import UsageError

_FLOATS = "rate", "reads", "swaps", "retry"


class Load:
    """The load on a service, as class attributes. Times are in milliseconds.

    Attributes:
        clients: the number of client processes.
        rate: the requests per second of all clients together, which arrive as a Poisson process (an *open loop*). If 0,
            each client starts its next request when the last one is answered (a *closed loop*).
        sessions: the most requests that one client of an open loop has in flight. Later arrivals wait at the client.
        requests: the number of requests of each client in a run without a duration.
        keys: the number of keys, of which each request picks one at random. Unless a class sets it, there is one for
            each client and at least two, because many concurrent writes to one key would hide a lost one.
        reads: the share of the requests that are reads.
        swaps: the share of the other requests that are swaps, and not writes.
        value_bytes: the length to which a value is padded.
        retry: how long a client waits for a reply before it tries the next server.
    """

    clients: ClassVar[int] = 2
    rate: float = 0.0
    sessions: int = 256
    requests: int = 10
    keys: int = 2
    reads: float = 0.5
    swaps: float = 0.5
    value_bytes: int = 8
    retry: float = 100.0
    _has_derived_keys: bool


def prepare_load(load: type[Load]) -> None:
    """Give a new class its default number of keys, and its parameters their types.

    Raises:
        UsageError: a parameter is invalid.
    """
    _check_load(load)
    # On the command line a parameter has the type of its default, and `rate = 1000` must allow 0.5.
    for name in _FLOATS:
        setattr(load, name, float(getattr(load, name)))
    owner = next(base for base in load.__mro__ if "keys" in vars(base) and "_has_derived_keys" not in vars(base))
    if owner is not load:
        load._has_derived_keys = True
        load.keys = max(Load.keys, load.clients) if owner is Load else vars(owner)["keys"]


def _check_load(load: type[Load]) -> None:
    def require(name: str, is_valid: bool, valid: str) -> None:
        if not is_valid:
            owner = load.__qualname__.partition(",")[0]  # a class with parameters has them in its name
            raise UsageError(f"{owner}.{name} is {getattr(load, name)!r}, but it describes the load; use {valid}")

    for name in "clients", "sessions", "requests", "keys", "value_bytes":
        count = getattr(load, name)
        require(name, type(count) is int and count >= 1, "a positive integer")
    for name in _FLOATS:
        number = getattr(load, name)
        require(name, type(number) in (int, float) and 0 <= number < math.inf, "a number that is not negative")
    require("retry", load.retry > 0, "a positive number of milliseconds")
    for name in "reads", "swaps":
        require(name, getattr(load, name) <= 1, "a share from 0 to 1")
