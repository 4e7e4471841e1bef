"""The settings of a run's links. `LinkModel` applies them."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from numbers import Real
from pathlib import Path
from typing import Any

from rayrdma.model.errors import UsageError

from .sites import Sites, read_sites
from .units import NUMBER, parse_bandwidth, parse_probability, parse_time

MAX_TIME = 1e12
"""About thirty years. The sums of much longer times would overflow."""
_TRUTH = {"true": True, "false": False}


@dataclass(frozen=True)
class Links:
    """A model of what messages and memory operations cost, for both engines.

    Times are in milliseconds, which are the simulator's delays, or text with a unit, such as ``"5us"``. A memory
    operation has latency, jitter and bandwidth, but is never lost and takes no CPU. A process's message to itself takes
    only CPU.

    Args:
        latency: the time of one way. For several sites, pass a square matrix, or the path of a CSV file with one, or of
            a graph file with weights. With k sites, process p and memory m are at the sites p % k and m % k.
        jitter: each trip takes up to this much longer, uniformly at random.
        loss: the probability that a message is lost.
        bandwidth: the bytes per millisecond that each process can send, or text such as ``"10Gbps"``. None is no limit.
        cpu: the time that a process spends on each message that it sends or receives. It handles one at a time.
        ordered: whether the messages from one process to another arrive in the order in which they were sent.
    """

    latency: float | str | Path | Sites | Sequence[Sequence[float]] | Mapping[str, Mapping[str, float]] = 1.0
    jitter: float | str = 0.0
    loss: float | str = 0.0
    bandwidth: float | str | None = None
    cpu: float | str = 0.0
    ordered: bool = False

    def __post_init__(self) -> None:
        settings = {
            "latency": _read_latency(self.latency),
            "jitter": _read_time(self.jitter, "jitter"),
            "loss": float(parse_probability(self.loss, "loss")),
            "bandwidth": None if self.bandwidth is None else float(parse_bandwidth(self.bandwidth)),
            "cpu": _read_time(self.cpu, "CPU time"),
            "ordered": _TRUTH.get(str(self.ordered).lower()),
        }
        _check(settings)
        for name, value in settings.items():
            object.__setattr__(self, name, value)

    def __str__(self) -> str:
        """Return the text that `parse_links` reads. A matrix that is not from a file has none."""
        changed = [each.name for each in fields(self) if getattr(self, each.name) != each.default]
        return ",".join(f"{name}={_format(getattr(self, name))}" for name in dict.fromkeys(["latency", *changed]))


def _read_latency(value: Any) -> float | Sites:
    if isinstance(value, Sites):
        return value
    is_time = isinstance(value, Real) or (isinstance(value, str) and re.fullmatch(rf"\s*-?{NUMBER}\s*\w*\s*", value))
    return _read_time(value, "latency") if is_time else read_sites(value)


def _read_time(value: object, what: str) -> float:
    if not 0 <= (time := float(parse_time(value, what))) <= MAX_TIME:
        raise UsageError(f"a {what} of {value} is invalid; use a time from 0 to {MAX_TIME:g} ms")
    return time


def _check(settings: Mapping[str, Any]) -> None:
    if not 0 <= settings["loss"] < 1:
        raise UsageError(
            f"a loss of {settings['loss']:g} is invalid; use a probability below 1, as in 0.01 or 1%, or a partition"
        )
    if settings["bandwidth"] is not None and not 1 / MAX_TIME < settings["bandwidth"] < math.inf:
        raise UsageError(f"a bandwidth of {settings['bandwidth']:g} is invalid; use more than 0, as in 10Gbps")
    if settings["ordered"] is None:
        raise UsageError("links are either ordered or not; write ordered=true or ordered=false")


def _format(value: object) -> str:
    if isinstance(value, Sites):
        return value.source or f"({value.count} sites)"
    return str(value).lower() if isinstance(value, bool) else f"{value:.15g}"


def parse_links(text: str) -> Links:
    """Parse settings such as ``latency=sites.csv,loss=0.01,ordered``.

    Raises:
        UsageError: a setting does not exist, is given twice, or has an invalid value.
    """
    known = [each.name for each in fields(Links)]
    settings: dict[str, Any] = {}
    for part in filter(str.strip, text.split(",")):
        name, equals, value = map(str.strip, part.partition("="))
        if name not in known or not (value or (name == "ordered" and not equals)):
            raise UsageError(
                f"{part!r} is not a setting of the links; write latency=2ms,loss=0.01 with any of {', '.join(known)}"
            )
        if name in settings:
            raise UsageError(f"the links' {name} is given twice; give it once")
        settings[name] = value or True
    return Links(**settings)
