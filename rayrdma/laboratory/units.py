"""Times and rates that are given as text with a unit. One delay of the simulator stands for one millisecond."""

from __future__ import annotations

import re
from collections.abc import Mapping
from numbers import Real

from rayrdma.model.errors import UsageError

NUMBER = r"(?:\d+\.?\d*|\.\d+)(?:e[+-]?\d+)?"
_MILLISECONDS = {"ns": 1e-6, "us": 1e-3, "µs": 1e-3, "ms": 1.0, "s": 1e3, "min": 6e4, "h": 3.6e6}
_PREFIXES = {"": 1.0, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}
_BYTES_PER_MILLISECOND = {
    f"{prefix}{unit}": factor / bits / 1000
    for prefix, factor in _PREFIXES.items()
    for unit, bits in (("bps", 8), ("bit/s", 8), ("B/s", 1))
}
TIME = rf"\d+(?:\.\d+)?(?:{'|'.join(_MILLISECONDS)})?"
"""The pattern of a fault's time, with or without a unit. It has no exponent, whose sign would look like a span."""


class Milliseconds(float):
    """A time that was given with a unit, and so means the same in both engines."""

    def __format__(self, specification: str) -> str:
        return f"{float(self):{specification}}ms"


def parse_time(value: object, what: str = "time") -> float:
    """Return a number as it is, and text such as ``2s`` as `Milliseconds`.

    Raises:
        UsageError: the value is neither. The message calls it ``what``.
    """
    number, has_unit = _parse(value, _MILLISECONDS, f"{value!r} is not a {what}; write a number, or 20us, 500ms or 2s")
    return Milliseconds(number) if has_unit else number


def parse_bandwidth(value: object) -> float:
    """Return the bytes per millisecond of a number, or of text such as ``10Gbps``."""
    error = f"{value!r} is not a bandwidth; write 10Gbps, 100Mbps, 5MB/s, or a number of bytes per millisecond"
    return _parse(value, _BYTES_PER_MILLISECOND, error)[0]


def parse_probability(value: object, what: str) -> float:
    """Return the value of a number, or of text such as ``0.01`` or ``1%``."""
    return _parse(value, {"%": 0.01}, f"{value!r} is not a {what}; write 0.01 or 1%")[0]


def _parse(value: object, units: Mapping[str, float], error: str) -> tuple[float, bool]:
    """Return a quantity in the base unit, and whether it has named a unit."""
    if isinstance(value, Real) and not isinstance(value, bool):
        return value if isinstance(value, int | float) else float(value), False
    match = re.fullmatch(rf"\s*(-?{NUMBER})\s*(\S*)\s*", value) if isinstance(value, str) else None
    if match is None or (match[2] and match[2] not in units):
        raise UsageError(error)
    # Rounding removes the error of the multiplication, so that 1.1s equals 1100ms.
    return float(f"{float(match[1]) * units.get(match[2], 1.0):.15g}"), bool(match[2])
