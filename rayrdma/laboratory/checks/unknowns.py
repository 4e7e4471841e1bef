"""Stops a check that reads what a run could not determine, so that the check does not pass for lack of evidence."""

from __future__ import annotations

from typing import Any

from .observation import Observation


class CannotCheck(BaseException):
    """A check needs something that the run lacks. A BaseException, so that ``except Exception`` does not hide it."""


class _Guarded(Observation):
    def __getattribute__(self, name: str) -> Any:
        unknown = super().__getattribute__("unknown")
        if name in unknown:
            raise CannotCheck(unknown[name])
        return super().__getattribute__(name)


def guarded(observation: Observation) -> Observation:
    """Return a view of an observation that raises `CannotCheck` when one of its unknown attributes is read."""
    if not observation.unknown:
        return observation
    view = object.__new__(_Guarded)
    object.__getattribute__(view, "__dict__").update(vars(observation))
    return view
