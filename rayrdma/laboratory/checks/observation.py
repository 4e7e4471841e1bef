"""Helpers with which checks read the trace of an `Observation`."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar

from rayrdma.model.observation import Check, Observation, Violation
from rayrdma.model.trace import Event, Noted

__all__ = ["Check", "Observation", "Violation", "cached_per_observation", "events", "notes"]

E = TypeVar("E", bound=Event)
T = TypeVar("T")


def cached_per_observation(work: Callable[[Observation], T]) -> Callable[[Observation], T]:
    """Cache a function's result on the observation, so that all checks share one computation."""

    @wraps(work)
    def look(observation: Observation) -> T:
        derived = observation.derived
        if work not in derived:
            derived[work] = work(observation)
        found: T = derived[work]
        return found

    return look


def events(observation: Observation, kind: type[E]) -> list[tuple[int, E]]:
    """Return (trace position, event) for all events of one type."""
    found: list[tuple[int, E]] = _by_kind(observation).get(kind, [])
    return found


@cached_per_observation
def _by_kind(observation: Observation) -> dict[type[Event], list[tuple[int, Any]]]:
    found: dict[type[Event], list[tuple[int, Any]]] = {}
    for position, event in enumerate(observation.trace or ()):
        found.setdefault(type(event), []).append((position, event))
    return found


def notes(observation: Observation, what: str) -> list[tuple[int, Noted]]:
    """Return (trace position, note) for all notes that correct processes recorded under the label ``what``."""
    return _notes(observation).get(what, [])


@cached_per_observation
def _notes(observation: Observation) -> dict[str, list[tuple[int, Noted]]]:
    noted: dict[str, list[tuple[int, Noted]]] = {}
    for position, event in events(observation, Noted):
        if event.process not in observation.byzantine:
            noted.setdefault(event.what, []).append((position, event))
    return noted
