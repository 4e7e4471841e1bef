"""The parameters of the load that the clients put on a service."""

from __future__ import annotations

import math

from rayrdma.model.errors import UsageError


class Load:
    """The load on a service, as class attributes. Times are in milliseconds.

    Attributes:
        rate: the requests per second of all clients together, which arrive as a Poisson process (an *open loop*). If 0,
            each client starts its next request when the last one is answered (a *closed loop*).
        sessions: the most requests that one client of an open loop has in flight. Later arrivals wait at the client.
        requests: the number of requests of each client in a run without a duration.
        keys: the number of keys. Each request picks one at random.
        reads, swaps: the shares of these operations. The other requests are writes.
        value_bytes: the length to which a value is padded.
        retry: how long a client waits for a reply before it tries the next server.
    """

    rate: float = 0.0
    sessions: int = 256
    requests: int = 6
    keys: int = 2
    reads: float = 0.5
    swaps: float = 0.25
    value_bytes: int = 8
    retry: float = 100.0


def check_load(load: type[Load]) -> None:
    """Raise UsageError if a parameter of the load, or the number of clients, is invalid."""

    def require(name: str, is_valid: bool, valid: str) -> None:
        if not is_valid:
            owner = load.__qualname__.partition(",")[0]  # a class with parameters has them in its name
            raise UsageError(f"{owner}.{name} is {getattr(load, name)!r}, but it describes the load; use {valid}")

    for name in "clients", "sessions", "requests", "keys", "value_bytes":
        count = getattr(load, name)
        require(name, type(count) is int and count >= 1, "a positive integer")
    for name in "rate", "reads", "swaps", "retry":
        number = getattr(load, name)
        require(name, type(number) in (int, float) and 0 <= number < math.inf, "a number that is not negative")
    require("retry", load.retry > 0, "a positive number of milliseconds")
    require("reads", load.reads <= 1, "a share from 0 to 1")
    require("swaps", load.reads + load.swaps <= 1, f"at most {1 - load.reads:g}, because reads is {load.reads:g}")
