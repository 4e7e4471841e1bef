"""An item that one process cannot unpickle, as if it lacked a package that the replicas have."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Any

from rayrdma.framework.core.state_machine.context import in_replicated_method

UNREADABLE_IN = "RAYRDMA_TEST_UNREADABLE_IN"
"""The environment variable with the pid of that process."""


@dataclass(frozen=True)
class Fragile:
    value: int

    def __reduce__(self) -> tuple[Any, ...]:
        return _load, (self.value,)


def _load(value: int) -> Fragile:
    if os.environ.get(UNREADABLE_IN) == str(os.getpid()) and not in_replicated_method():
        raise ModuleNotFoundError("No module named 'torch'")
    return Fragile(value)
