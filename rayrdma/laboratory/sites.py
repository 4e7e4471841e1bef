"""Sites, such as regions or racks, and the one-way latency between each two of them."""

from __future__ import annotations

import csv
import os
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.text_files import read_text


class Sites(msgspec.Struct, frozen=True, dict=True, cache_hash=True):
    """The one-way latencies between sites, in milliseconds.

    Attributes:
        names: the name of each site. A site's index is its position here.
        matrix: the latency from each site to each site.
        source: the path of the file as it was given, or "".
    """

    names: tuple[str, ...]
    matrix: tuple[tuple[float, ...], ...] = ()
    source: str = ""

    @property
    def count(self) -> int:
        """The number of sites."""
        return len(self.names)

    @cached_property
    def largest(self) -> float:
        """The largest latency."""
        return max(map(max, self.matrix))

    def between(self, one: int, other: int) -> float:
        """Return the latency from the site with index ``one`` to the site with index ``other``."""
        return self.matrix[one][other]


def read_sites(value: Any) -> Sites:
    """Return the sites of a nested sequence, a mapping of mappings, an array, a DataFrame or a file."""
    if isinstance(value, Sites):
        return value
    if isinstance(value, str | os.PathLike):
        header, *rows = csv.reader(read_text(Path(value), "pass a matrix of latencies").splitlines())
        return Sites(tuple(header[1:]), tuple(tuple(map(float, row[1:])) for row in rows), os.fspath(value))
    if isinstance(value, Mapping):
        matrix = tuple(tuple(float(row.get(name, 0)) for name in value) for row in value.values())
        return Sites(tuple(map(str, value)), matrix)
    return Sites(tuple(map(str, range(len(value)))), tuple(tuple(map(float, row)) for row in value))
