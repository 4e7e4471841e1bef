"""Names of objects, of which each namespace has its own, as with Ray's own actors.

``vision::settings`` is what the jobs of the namespace ``vision`` call ``settings``. By that full name any job finds it.
Jobs without a namespace share the names without one.
"""

from __future__ import annotations

import re

import ray

from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.ray_support.head import head
from rayrdma.actors.ray_support.nodes import named
from rayrdma.model.errors import UsageError

SEPARATOR = "::"
LONGEST = 4_096
"""Characters of a name."""
ANONYMOUS = re.compile(r"\w{8}(-\w{4}){3}-\w{12}")
"""What Ray calls the namespace of a job that has none; each has another one."""


def names() -> list[str]:
    """The full names of all objects that there are."""
    return sorted(name for name in named() if not re.search(r"/(replica|memory)-\d+$", name))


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


def split(name: str, namespace: str | None = None) -> tuple[str, str]:
    """The namespace of an object, and what it is called there.

    Args:
        namespace: where the name is looked for; None: in that of this job; empty: among those without one.
    """
    expect_name(name, namespace)
    forks.expect_ray()
    head().expect()  # whoever looks for a name asks the head next
    if SEPARATOR in name:
        return "", name
    if namespace is None:
        own = ray.get_runtime_context().namespace
        namespace = "" if ANONYMOUS.fullmatch(own) else own
    return namespace, name


def full_name(namespace: str, name: str) -> str:
    """What the object is called among all."""
    return f"{namespace}{SEPARATOR}{name}" if namespace else name
