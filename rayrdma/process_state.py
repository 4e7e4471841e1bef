"""Module-level state that belongs to one process, such as a cache of connections.

A simulation runs many processes in one interpreter, so they share their modules. It gives each process its own copy
of the state that is declared here. Outside a simulation, a declaration has no effect and no cost.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, TypeVar, cast

T = TypeVar("T")
Function = TypeVar("Function", bound=Callable[..., Any])

DECLARED: list[tuple[object, Callable[[], object]]] = []
"""Each declared value, with the function that creates it."""


def per_process(create: Callable[[], T], reset_on_fork: bool = False) -> T:
    """Return ``create()``, and record that each simulated process needs its own. Assign the result to a global.

    With ``reset_on_fork``, a forked child calls the value's ``__init__`` again, without arguments.
    """
    value = create()
    if reset_on_fork:
        os.register_at_fork(after_in_child=partial(type(value).__init__, value))
    DECLARED.append((value, create))
    return value


def per_process_cache(maxsize: int) -> Callable[[Function], Function]:
    """Return an ``lru_cache`` decorator for a module-level function whose results belong to one process."""

    def decorate(function: Function) -> Function:
        return cast(Function, per_process(lambda: lru_cache(maxsize)(function)))

    return decorate
