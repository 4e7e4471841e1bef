"""The ``transport`` option, which says how an actor's replicas reach the copies of its log."""

from __future__ import annotations

from typing import Literal, TypeAlias, get_args

from rayrdma.model.errors import UsageError

Transport: TypeAlias = Literal["auto", "verbs", "tcp"]
AUTO, VERBS, TCP = get_args(Transport)
SHM = "shm"
"""What an actor on one node uses, unless it requires `VERBS`."""


def validated_transport(transport: object) -> str:
    """Return the option's value. Raise UsageError if it is invalid."""
    if not isinstance(transport, str) or transport not in (AUTO, VERBS, TCP):
        raise UsageError(f'transport must be "auto", "verbs" or "tcp", not {transport!r:.80}.')
    return transport


def offers_transport(actual: str, wanted: str) -> bool:
    """Return whether an actor with one value of the option may be given to a caller who has passed another."""
    return wanted in (AUTO, actual) or VERBS not in (wanted, actual)  # an actor with `AUTO` uses TCP


def require_transport(name: str, actual: str, wanted: str) -> None:
    """Raise UsageError unless a running actor has the transport that its caller asks for."""
    if not offers_transport(actual, wanted):
        raise UsageError(
            f'{name!r} already runs with transport="{actual}", not "{wanted}"; '
            f"omit the option, or first run `rayrdma stop {name}`"
        )
