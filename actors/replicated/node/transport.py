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
