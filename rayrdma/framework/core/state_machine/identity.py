"""An actor's id and name, in the form in which Ray's runtime context gives them."""

from __future__ import annotations

RAY_ID_DIGITS = 32


def ray_id_of(actor_id: str) -> str:
    """Return an actor id as the digits of a ``ray.ActorID``. That of a pooled actor is shorter."""
    return actor_id.zfill(RAY_ID_DIGITS)


def identity_of(actor_id: str, name: str, namespace: str | None) -> tuple[str, str]:
    """Return `ActorMachine.identity`, given a full name. An actor without a namespace has only a generated name."""
    return ray_id_of(actor_id), "" if namespace is None else name.split("::", 1)[-1]
