"""Lets tenacity retry across an ``await``.

It keeps a call's progress in a ``threading.local``, but a coroutine resumes on whichever thread executes the command.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import wraps
from types import ModuleType, SimpleNamespace
from typing import Any

from rayrdma.framework.core.state_machine.context import in_replicated_method
from rayrdma.framework.determinism.patches import Patch, replace_attribute


def tenacity_patches(tenacity: ModuleType) -> Iterator[Patch]:
    """Yield the patch for the start of a series of attempts."""
    real = tenacity.BaseRetrying.begin

    @wraps(real)
    def begin(self: Any) -> None:
        if in_replicated_method() and isinstance(self, tenacity.AsyncRetrying) and "_local" in vars(self):
            self._local = SimpleNamespace(**vars(self._local))
        real(self)

    yield replace_attribute(tenacity.BaseRetrying, "begin", begin)
