"""Checks that some run of a search reaches a state, whereas other checks constrain every run."""

from __future__ import annotations

from collections.abc import Callable
from functools import update_wrapper

from rayrdma.model.errors import UsageError

from .observation import Check, Observation, Violation


class Sometimes:
    """A check that no single run violates. A search calls `is_reached` on each of its runs."""

    def __init__(self, is_reached: Callable[[Observation], object]) -> None:
        update_wrapper(self, is_reached)
        self.is_reached = is_reached

    def __call__(self, observation: Observation) -> Violation | None:
        return None


def sometimes(is_reached: Callable[[Observation], object]) -> Check:
    """Turn a predicate into a check that demands one run of a search for which it is true.

    A search that ends without such a run has the verdict ``unknown``. Use this function as a decorator.
    """
    if not callable(is_reached) or not hasattr(is_reached, "__name__"):
        raise UsageError(f"sometimes takes a function of an Observation, not {is_reached!r}; use it as a decorator")
    return Sometimes(is_reached)
