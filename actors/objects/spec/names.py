"""Names of objects, of which each namespace has its own, as with Ray's own actors.

``vision::settings`` is what the jobs of the namespace ``vision`` call ``settings``. By that full name any job finds it.
Jobs without a namespace share the names without one.
"""

from __future__ import annotations

import re

from rayrdma.model.errors import UsageError

SEPARATOR = "::"
LONGEST = 4_096
"""Characters of a name."""


def expect_name(name: str, namespace: str | None = None) -> None:
    """Raise UsageError if no object can have this name."""
    if not isinstance(name, str):
        raise UsageError(f"the name of an object is a text, not {name!r}")
    if len(name) > LONGEST:
        raise UsageError(f"the name {name[:20]!r}... has {len(name):,} characters; take one of {LONGEST:,} at most")
    if re.search("[\ud800-\udfff]", name):
        raise UsageError(f"the name {name!r} is not text in UTF-8, as Ray needs it")
    if not isinstance(namespace, str | None):
        raise UsageError(f"a namespace is a text, not {namespace!r}")
    if namespace is not None and SEPARATOR in name:
        raise UsageError(f"{name!r} says its namespace itself; leave out namespace={namespace!r}")


def full_name(namespace: str, name: str) -> str:
    """What the object is called among all."""
    return f"{namespace}{SEPARATOR}{name}" if namespace else name
