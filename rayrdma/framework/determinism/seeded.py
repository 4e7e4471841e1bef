"""Keeps a generator that a method or constructor has seeded in the actor's state, so that its sequence continues."""

from __future__ import annotations

from contextlib import suppress
from copy import copy
from typing import Any

from rayrdma.framework.core.serde.refusals import refuse_lost_setting

ATTRIBUTE = "_rayrdma_generators"
"""The instance attribute that holds the seeded generators, by library. Stored states contain this name."""


def seeded_generators(value: Any) -> dict[str, Any]:
    """Return the generators that an actor has seeded."""
    try:
        return object.__getattribute__(value, ATTRIBUTE)  # type: ignore[no-any-return]
    except AttributeError:
        return {}


def keep_generator(value: Any, library: str, generator: Any) -> bool:
    """Store a seeded generator in an actor. If its copies would lose it, refuse, or return False in an old replay."""
    if generators := seeded_generators(value):
        generators[library] = generator
        return True
    with suppress(Exception):
        object.__setattr__(value, ATTRIBUTE, {library: generator})
        if seeded_generators(copy(value)):
            return True
    with suppress(AttributeError):
        object.__delattr__(value, ATTRIBUTE)
    message = (
        f"{type(value).__name__} cannot keep the seed of {library}, because its __slots__ or __getstate__ "
        "leave no place for it; keep a seeded generator in an attribute"
    )
    refuse_lost_setting(message)
    return False


def forget_generator(value: Any, library: str) -> None:
    """Remove a seeded generator from an actor, whose later calls then draw from the log again."""
    if (generators := seeded_generators(value)).pop(library, None) is not None and not generators:
        object.__delattr__(value, ATTRIBUTE)
