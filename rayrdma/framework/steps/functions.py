"""Finds the function to run for a step, so that the steps of a script keep their globals as those of a module do.

A script's functions are pickled with copies of their globals, in every snapshot and in every call. A connection in such
a global would break the snapshots, and each copy of a step would open its own. So these steps run from one private
copy of the actor's code, which is never pickled again.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import cached_property
from typing import Any

from rayrdma.framework.core.serde.pickling import KeepingUnpickler
from rayrdma.framework.steps.step import Step, function_of, is_exported


class StepFunctions:
    """The steps of one version of an actor's class, given that class's pickle. This process must have loaded it."""

    def __init__(self, pickled_class: bytes) -> None:
        self.pickled_class = pickled_class

    def find(self, step: Step[..., Any]) -> Callable[..., Any]:
        """Return the function to run for a step."""
        copies = [] if is_exported(step) else self._private_steps.get(_identity(step), [])
        # There is none if only a caller has passed the step, and several if one function was decorated in several ways.
        return function_of(copies[0] if len(copies) == 1 else step)

    @cached_property
    def _private_steps(self) -> dict[Hashable, list[Step[..., Any]]]:
        unpickler: Any = KeepingUnpickler(self.pickled_class)
        unpickler.load()
        steps: dict[Hashable, list[Step[..., Any]]] = {}
        for part in unpickler.memo.copy().values():
            if type(part) is Step:
                steps.setdefault(_identity(part), []).append(part)
        return steps


def _identity(step: Step[..., Any]) -> Hashable:
    return step.__module__, step.__name__, getattr(step, "__code__", None)
