"""Warns of the environment variables that a constructor sets in the creator's process."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from os import environ
from weakref import WeakSet

from rayrdma.process_state import per_process
from rayrdma.replication.serde.definitions import names_used_by
from rayrdma.replication.serde.refusals import warn_safely

_checked_classes: WeakSet[type] = per_process(WeakSet)


@contextmanager
def warn_if_environment_is_changed(cls: type) -> Iterator[None]:
    """Warn if the block, which constructs an instance, changes a variable or the directory. Check a class once."""
    if cls in _checked_classes:
        yield
        return
    before = {*environ.items()}
    module_count = len(sys.modules)
    yield
    _checked_classes.add(cls)
    names = names_used_by(cls, "__init__")
    # Ray sets its own variables if the constructor is the first to use it.
    changed = sorted({name for name, _ in before ^ {*environ.items()} if not name.startswith("RAY_")})
    # A library that sets a variable when it is imported does the same in the replicas.
    if changed and ("environ" in names or len(sys.modules) == module_count):
        warn_safely(
            f"{cls.__name__}.__init__ changes {', '.join(changed)} in os.environ, but runs in this process and not in "
            'the actor\'s; pass runtime_env={"env_vars": {...}} instead'
        )
    if {"os", "chdir"} <= names:
        warn_safely(
            f"{cls.__name__}.__init__ calls os.chdir, but runs in this process and not in the actor's; "
            "keep an absolute path in self instead"
        )
