"""Validates and qualifies actor names. As with Ray's own actors, each namespace has its own names.

Jobs in the namespace ``vision`` refer to the actor ``vision::settings`` as ``settings``. Any job can find it by that
full name. Jobs without a namespace share the names that have none.
"""

from __future__ import annotations

import re

from rayrdma.model.errors import UsageError

NAMESPACE_SEPARATOR = "::"
MAX_ACTOR_NAME_CHARS = 4_096
"""The maximum length of an actor's name."""


def check_actor_name(name: str, namespace: str | None = None) -> None:
    """Raise UsageError if the name or the namespace is invalid."""
    if not isinstance(name, str):
        raise UsageError(f"an actor's name must be a str, not {name!r}")
    if len(name) > MAX_ACTOR_NAME_CHARS:
        raise UsageError(
            f"the name {name[:20]!r}... has {len(name):,} characters; use at most {MAX_ACTOR_NAME_CHARS:,}"
        )
    if re.search("[\ud800-\udfff]", name):
        raise UsageError(f"the name {name!r} cannot be encoded as UTF-8, which Ray requires; use another name")
    if not isinstance(namespace, str | None):
        raise UsageError(f"a namespace must be a str, not {namespace!r}")


def full_name(namespace: str, name: str) -> str:
    """Return an actor's cluster-wide name: ``namespace::name``, or just the name if the namespace is empty."""
    return f"{namespace}{NAMESPACE_SEPARATOR}{name}" if namespace else name
