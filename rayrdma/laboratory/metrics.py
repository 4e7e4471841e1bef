"""Evaluates a protocol's ``metrics``, which turn the `Observation` of a round into numbers."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from numbers import Real
from statistics import fmean
from typing import Any, SupportsFloat

from rayrdma.model.errors import ProtocolError
from rayrdma.model.tasks import describe_protocol_error
from rayrdma.model.trace import is_numpy_number

from .checks.observation import Observation
from .checks.unknowns import CannotCheck, guarded

Metrics = dict[str, float | None]
_NO_TRACE = dict.fromkeys(("trace", "log"), "the run keeps no trace; read observation.samples, or pass --trace")


def measure(observation: Observation, has_trace: bool) -> Metrics:
    """Return the metrics of a round by name. One that is NaN, infinite or too large for a float is None.

    Args:
        has_trace: whether the run keeps its trace at any length. A metric must not work only in short runs.
    Raises:
        ProtocolError: a metric has raised an exception, returned no number, or used another's name.
    """
    view = guarded(observation if has_trace else replace(observation, unknown={**observation.unknown, **_NO_TRACE}))
    measured: Metrics = {}
    for metric in observation.protocol.metrics:
        label = f"the metric {metric.__name__} of {observation.protocol.name}"
        result = _call(metric, view, label)
        for name, value in result.items() if isinstance(result, Mapping) else [(metric.__name__, result)]:
            value = value.item() if is_numpy_number(value) else value
            if not isinstance(name, str) or not isinstance(value, Real | None):
                raise ProtocolError(f"{label} returned {result!r:.60}; return a number, or a dict of them by name")
            if name in measured or not name or name == "<lambda>":
                raise ProtocolError(f"{label} needs a name of its own; define each metric with def, under a new name")
            measured[name] = None if value is None else _as_finite(value)
    return measured


def _as_finite(value: SupportsFloat) -> float | None:
    try:
        return float(value) if math.isfinite(value) else None
    except OverflowError:
        return None


def _call(metric: Callable[[Observation], Any], observation: Observation, label: str) -> Any:
    try:
        return metric(observation)
    except CannotCheck as lack:
        raise ProtocolError(f"{label} cannot run: {lack}") from None
    except (Exception, SystemExit) as error:
        raise ProtocolError(f"{label} raised {describe_protocol_error(error)}") from error


def average(rounds: Iterable[Metrics]) -> Metrics:
    """Return the mean of each metric over the rounds in which it has a value."""
    values: dict[str, list[float]] = {}
    for metrics in rounds:
        for name, value in metrics.items():
            values.setdefault(name, []).extend(() if value is None else (value,))
    return {name: fmean(each) if each else None for name, each in values.items()}
