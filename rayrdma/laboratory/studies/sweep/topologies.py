"""The topologies of a sweep. Each is a family of graphs, with one graph for each size."""

from __future__ import annotations

import hashlib
import inspect
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any

from rayrdma.clusters.topology import TOPOLOGIES, Topology, is_graph_path, make_topology
from rayrdma.model.errors import UsageError

GRAPH_SEED = 0
"""The seed of every random graph. All runs of a curve share one graph, so that the curve has one proven bound."""


@dataclass(frozen=True)
class Family:
    """One topology of a sweep.

    Attributes:
        label: its name in the results, such as ``random-regular(degree=8)``.
        name: a built-in topology, or the path of a graph file.
        options: the arguments of `make_topology` other than the size.
        fixed: its only graph, if it has a size of its own.
        digest: that of ``fixed``, which changes when its file is edited.
    """

    label: str
    name: str
    options: tuple[tuple[str, Any], ...] = ()
    fixed: Topology | None = field(default=None, compare=False)
    digest: str = ""

    def arguments(self, n: int) -> dict[str, Any]:
        """Return the arguments that select the graph of ``n`` processes.

        Raises:
            UsageError: there is no torus of that size.
        """
        if self.fixed is not None:
            return dict(self.options)
        return {"sizes": _torus_sides(n)} if self.name == "torus" else {"processes": n, **dict(self.options)}

    @property
    def is_random(self) -> bool:
        """Whether its graphs depend on a seed."""
        return "seed" in _parameters(self.name)


@lru_cache(maxsize=16)
def build_graph(family: Family, n: int) -> Topology:
    """Return a family's graph of ``n`` processes. A worker keeps it for the next points.

    Raises:
        UsageError: no such graph exists.
    """
    if family.fixed is not None:
        return family.fixed
    return make_topology(family.name, seed=GRAPH_SEED, **family.arguments(n))


def list_families(
    names: Sequence[str],
    degrees: Sequence[int],
    offsets: Sequence[int] | None,
    sizes: Sequence[int] | None,
    columns: Sequence[str] | None,
) -> list[Family]:
    """Return the families that some names stand for. Each option applies to the topologies that take it.

    Raises:
        UsageError: a topology is unknown or lacks an option, no topology takes an option, or a file holds no graph.
    """
    given = {"offsets": offsets, "sizes": sizes, "columns": columns}
    shared = {option: tuple(value) for option, value in given.items() if value is not None}
    for name in names:
        if name not in TOPOLOGIES and not is_graph_path(name):
            raise UsageError(f"there is no topology {name!r}; name a graph file, or one of {', '.join(TOPOLOGIES)}")
    for option in [*shared, *(["degree"] if degrees else [])]:
        if not any(option in _parameters(name) for name in names):
            raise UsageError(f"none of the sweep's topologies takes --{option}; omit it, or add such a topology")
    families = []
    for name in names:
        options = {option: value for option, value in shared.items() if option in _parameters(name)}
        if "degree" in _parameters(name) and degrees:
            families += [_family(name, {"degree": degree}) for degree in degrees]
        else:
            families.append(_family(name, options))
    return families


def format_option(value: Any) -> str:
    """Format the value of a graph's option as the command line takes it."""
    return ",".join(map(str, value)) if isinstance(value, tuple) else str(value)


def _family(name: str, options: dict[str, Any]) -> Family:
    described = ", ".join(f"{option}={format_option(value)}" for option, value in options.items())
    label = f"{name}({described})" if options else name
    if name == "torus" and not options:
        return Family(label, name)
    for option in {"degree", "offsets", "sizes"}.intersection(_parameters(name)).difference(options):
        raise UsageError(f"the topology {name} needs --{option}")
    if "processes" in _parameters(name):
        return Family(label, name, tuple(options.items()))
    graph = make_topology(name, **options) if name in TOPOLOGIES else make_topology("file", file=Path(name), **options)
    digest = hashlib.sha256(graph.indptr.tobytes() + graph.indices.tobytes()).hexdigest()
    return Family(label, name, tuple(options.items()), graph, digest)


def _parameters(name: str) -> list[str]:
    return [*inspect.signature(TOPOLOGIES[name]).parameters] if name in TOPOLOGIES else ["columns"]


def _torus_sides(n: int) -> tuple[int, int]:
    """Return the two sides of the squarest torus of ``n`` processes."""
    side = next((side for side in range(math.isqrt(n), 1, -1) if n % side == 0), None)
    if side is None:
        raise UsageError(f"no torus has {n} processes; use a product of two numbers above 1, such as a square")
    return side, n // side
