"""Names the quantities of a sweep's figures, and chooses the units in which they are drawn."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import NamedTuple

from .vary import LINKS, PROTOCOL, Axis

MS = "ms"


class Quantity(NamedTuple):
    """What a figure's axis shows. A saved value times ``factor`` is in ``unit``."""

    name: str
    unit: str = ""
    factor: float = 1.0

    @property
    def label(self) -> str:
        """The name with the unit."""
        return f"{self.name} ({self.unit})" if self.unit else self.name

    def suited_to(self, values: Iterable[float]) -> Quantity:
        """Return a quantity in milliseconds in the unit that suits some values, and any other as it is."""
        largest = max((abs(value) for value in values if math.isfinite(value)), default=0)
        if self.unit != MS or not largest or 1 <= largest < 10_000:
            return self
        return Quantity(self.name, "µs", 1e3) if largest < 1 else Quantity(self.name, "s", 1e-3)

    def format(self, value: float) -> str:
        """Format one value with its unit."""
        suited = self.suited_to([value])
        return f"{value * suited.factor:,g}{'' if suited.unit in ('', '%') else ' '}{suited.unit}"


TIME = Quantity("Time", MS)
THROUGHPUT = Quantity("Throughput", "requests/s")
LATENCY = Quantity("Latency", MS)
OF_SERVICES = {
    "throughput": THROUGHPUT,
    "latency": LATENCY,
    "latency_p50": Quantity("Median latency", MS),
    "latency_p99": Quantity("99th percentile of latency", MS),
    "longest_outage": Quantity("Longest outage", MS),
    "unanswered": Quantity("Unanswered requests"),
    "clients": Quantity("Clients"),
    "rate": Quantity("Offered load", "requests/s"),
    "retry": Quantity("Timeout of a client", MS),
    "value_bytes": Quantity("Size of a value", "bytes"),
}
"""The metrics, the sample and the load of a `Service`."""
OF_LINKS = {
    "latency": Quantity("One-way latency", MS),
    "jitter": Quantity("Jitter", MS),
    "loss": Quantity("Loss", "%", 100),
    "bandwidth": Quantity("Bandwidth", "Gbit/s", 8e-6),
    "cpu": Quantity("CPU time per message", MS),
    "ordered": Quantity("Ordered links"),
}
UNIT_SUFFIXES = {"ms": MS, "us": "µs", "s": "s", "bytes": "bytes"}
"""The unit of a name that ends in one of these, as ``detection_ms`` does."""


def quantity_named(name: str, is_of_service: bool) -> Quantity:
    """Return the quantity of a metric, a sample or a protocol's parameter."""
    if is_of_service and name in OF_SERVICES:
        return OF_SERVICES[name]
    stem, _, suffix = name.rpartition("_")
    unit = UNIT_SUFFIXES.get(suffix, "") if stem else ""
    words = (stem if unit else name).replace("_", " ")
    return Quantity(words[:1].upper() + words[1:] if len(words) > 2 else words, unit)  # k is a symbol, not a word


def quantity_of(axis: Axis, is_of_service: bool) -> Quantity:
    """Return the quantity of an axis."""
    if axis.owner == PROTOCOL:
        return quantity_named(axis.setting, is_of_service)
    return OF_LINKS[axis.setting] if axis.owner == LINKS else Quantity("Duration", MS)
