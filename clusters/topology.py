"""The shared-memory graph of the message-and-memory model, which defines who may access each memory (P18, section 3).

The vertices are processes. Process p's memory is accessible to p and its neighbours. A graph is stored as sorted sparse
rows (CSR), so 100,000 processes of degree 32 take 13 MB and a second or two to build. networkx is used only to import
and export graphs.
"""

from __future__ import annotations

import inspect
import operator
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from rayrdma.clusters.parsed_graph import ParsedGraph
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import UsageError
from rayrdma.model.graph import Graph
from rayrdma.system.capacity import require_own_bytes

from . import generators
from .files import parsed_from_networkx, read_graph
from .generators import BYTES_PER_EDGE, Edges


@dataclass(frozen=True, eq=False)
class Topology:
    """An undirected simple graph over processes 0 to n - 1.

    Attributes:
        name: the graph's type and parameters, such as ``random-regular(n=100, degree=4, seed=0)``.
        indptr: n + 1 offsets; process p's row is ``indices[indptr[p]:indptr[p + 1]]``.
        indices: the neighbours of process 0, then of process 1, and so on. Each row is in ascending order.
        names: the name of each process in the graph's file; empty if the names are just 0 to n - 1.
    """

    name: str
    indptr: npt.NDArray[np.int64]
    indices: npt.NDArray[np.int32]
    names: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        self.indptr.setflags(write=False)
        self.indices.setflags(write=False)

    @classmethod
    def from_edges(cls, n: int, edges: npt.ArrayLike, name: str) -> Topology:
        """Build a graph of ``n`` processes from its edges. An edge that is repeated, in either direction, counts once.

        Args:
            edges: pairs of processes, as an array of shape (m, 2).
        Raises:
            UsageError: ``n`` is less than 1, or an edge is a self-loop or refers to a process that does not exist.
        """
        if n < 1:
            raise UsageError(f"{name} has no processes; a graph needs 1 or more")
        pairs = np.asarray(edges)
        pairs = pairs.reshape(0, 2) if pairs.size == 0 else pairs
        if pairs.ndim != 2 or pairs.shape[1] != 2:
            raise UsageError(f"edges must be pairs of processes, not an array of shape {pairs.shape}")
        wrong = (pairs < 0) | (pairs >= n)
        if wrong.any():
            raise UsageError(f"{name} has processes 0 to {n - 1}, but an edge names {pairs[wrong][0]}")
        loops = pairs[:, 0] == pairs[:, 1]
        if loops.any():
            raise UsageError(
                f"process {pairs[loops][0, 0]} of {name} has an edge to itself; remove it: a process has its own memory"
            )
        one, other = pairs.T.astype(np.int64)
        keys = np.concatenate([one * n + other, other * n + one])
        keys.sort()
        keys = keys[np.diff(keys, prepend=-1) > 0]
        indptr = np.searchsorted(keys, np.arange(n + 1, dtype=np.int64) * n)
        return cls(name, indptr, (keys % n).astype(np.int32))

    @classmethod
    def from_networkx(cls, graph: Any, name: str) -> Topology:
        """Convert a networkx graph. Each process is named after its node's ``label`` attribute, or else the node.

        Parallel edges and self-loops are dropped with a warning.

        Raises:
            UsageError: the graph has a one-way edge, or no nodes.
        """
        return cls._from_parsed(parsed_from_networkx(graph, name))

    @classmethod
    def _from_parsed(cls, parsed: ParsedGraph) -> Topology:
        names, edges = parsed.numbered()
        named = cls.from_edges(len(names), np.array(edges, np.int64), str(parsed.source))
        return named if names == [*map(str, range(named.n))] else replace(named, names=tuple(names))

    def to_networkx(self) -> Any:
        """Convert this graph to a ``networkx.Graph``."""
        import networkx as nx

        graph = nx.Graph(name=self.name)
        graph.add_nodes_from(range(self.n))
        rows = self._rows
        upper = rows < self.indices
        graph.add_edges_from(zip(rows[upper].tolist(), self.indices[upper].tolist(), strict=True))
        return graph

    @property
    def n(self) -> int:
        """The number of processes."""
        return len(self.indptr) - 1

    @property
    def edges(self) -> int:
        """The number of edges. Each edge is a connection between two processes."""
        return len(self.indices) // 2

    @cached_property
    def degrees(self) -> npt.NDArray[np.int64]:
        """The number of neighbours of each process."""
        return np.diff(self.indptr)

    @property
    def degree_min(self) -> int:
        """The minimum number of neighbours of any process."""
        return int(self.degrees.min())

    @property
    def degree_max(self) -> int:
        """The maximum number of neighbours of any process."""
        return int(self.degrees.max())

    @cached_property
    def connected(self) -> bool:
        """Whether there is a path between every two processes."""
        from scipy.sparse.csgraph import connected_components

        return bool(connected_components(self.matrix(), directed=False, return_labels=False) == 1)

    def neighbours(self, process: int) -> npt.NDArray[np.int32]:
        """Return the neighbours of a process in ascending order."""
        return self.indices[self.indptr[process] : self.indptr[process + 1]]

    def closed(self) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int32]]:
        """Return the sparse rows (``indptr``, ``indices``) in which each process is listed among its own neighbours."""
        rows = self._rows
        before = np.bincount(rows[self.indices < rows], minlength=self.n)
        every = np.arange(self.n, dtype=np.int32)
        indices = np.insert(self.indices, self.indptr[:-1] + before, every)
        return self.indptr + np.arange(self.n + 1), indices

    def graph(self, resilience: int | None = None) -> Graph:
        """Convert this graph to the `Graph` type that protocols use.

        Args:
            resilience: the maximum number of crashes that cannot partition the system, for protocols that need it.
        """
        members = np.arange(self.n).astype(object)[self.indices].tolist()  # all rows share one object for each id
        rows = tuple(tuple(members[start:end]) for start, end in pairwise(self.indptr.tolist()))
        return Graph(rows, self.name, resilience, self.names)

    def matrix(self) -> Any:
        """Return the adjacency matrix as a ``scipy.sparse.csr_array`` of float64."""
        from scipy.sparse import csr_array

        return csr_array((np.ones(len(self.indices)), self.indices, self.indptr), shape=(self.n, self.n))

    @property
    def _rows(self) -> npt.NDArray[np.int32]:
        return np.repeat(np.arange(self.n, dtype=np.int32), self.degrees)

    def __repr__(self) -> str:
        return f"<Topology {self.name}: {self.n} processes, {self.edges} edges>"


TOPOLOGIES: dict[str, Callable[..., Edges]] = {
    function.__name__.replace("_", "-"): function
    for function in (
        generators.complete,
        generators.none,
        generators.ring,
        generators.path,
        generators.star,
        generators.hypercube,
        generators.torus,
        generators.petersen,
        generators.random_regular,
        generators.margulis_gabber_galil,
        generators.chordal_cycle,
        generators.paley,
        generators.circulant,
        generators.complete_bipartite,
        generators.bridged_cliques,
        generators.barbell,
        generators.disjoint_clusters,
    )
}
"""The graph generators, by name. `make_topology` also accepts the name ``file``, which reads a graph from a file."""


def make_topology(
    name: str,
    *,
    processes: int | None = None,
    degree: int | None = None,
    offsets: Sequence[int] | None = None,
    sizes: Sequence[int] | None = None,
    file: str | Path | None = None,
    columns: Sequence[str] | None = None,
    seed: int = 0,
) -> Topology:
    """Build a shared-memory graph by name. The same arguments give the same graph in every process.

    Args:
        name: a key of `TOPOLOGIES`, or ``file``.
        processes: the number of processes.
        degree: the degree of a ``random-regular`` graph.
        offsets: the offsets of a ``circulant`` graph.
        sizes: the length of a ``torus`` in each dimension, the sizes of ``disjoint-clusters``, the two sides of a
            ``complete-bipartite`` graph, or a ``barbell``'s clique size and path length.
        file: the path of a graph file. The suffix selects the format: .edgelist .edges .csv .tsv .txt .adjlist .gml
            .graphml .g6 .s6 .net .gexf .dot .gv .mtx, or .json (node-link). Weights are ignored. Parallel links and
            loops are dropped with a warning.
        columns: for a tabular file, the header names of the two columns that hold the endpoints of the edges.
        seed: the seed of a ``random-regular`` graph. Other graphs ignore it.
    Raises:
        UsageError: the name is unknown; a parameter is missing, unexpected or invalid; the file holds no valid graph;
            or the graph does not fit in memory.
    """
    given: dict[str, Any] = {
        "processes": processes, "degree": degree, "offsets": offsets, "sizes": sizes, "file": file,
    }  # fmt: skip
    given = {parameter: value for parameter, value in given.items() if value is not None}
    if name != "file" and name not in TOPOLOGIES:
        in_python = "; in Python, pass a path as make_topology('file', file=...)" if Path(name).suffix else ""
        raise UsageError(
            f"there is no topology {name!r}; choose from {', '.join(sorted(TOPOLOGIES))} and file{in_python}"
        )
    takes = ["file"] if name == "file" else [*inspect.signature(TOPOLOGIES[name]).parameters]
    needed = [parameter for parameter in takes if parameter != "seed"]
    if set(given) != set(needed):
        foreign = [parameter for parameter in given if parameter not in needed]
        lacks = [parameter for parameter in needed if parameter not in given]
        wrong = f"does not take {' or '.join(foreign)}" if foreign else f"lacks {' and '.join(lacks)}"
        raise UsageError(f"the topology {name} {wrong}; it takes {' and '.join(needed) or 'no parameter'}")
    if name == "file":
        return _from_file(Path(str(file)), columns)
    if columns is not None:
        raise UsageError(f"the topology {name} has no columns; columns apply only to a graph from a file")
    for parameter, value in given.items():
        given[parameter] = _as_integers(parameter, value)
    if "seed" in takes:
        if not 0 <= seed < 2**63:
            raise UsageError(f"the seed must be 0 or more and below 2^63, not {seed}")
        given["seed"] = seed
    n, edges = TOPOLOGIES[name](**given)
    return Topology.from_edges(n, edges, _describe(name, given))


def is_graph_path(name: str) -> bool:
    """Return whether a topology argument is a file path. A built-in name wins over a file of the same name.

    A name with a suffix or a slash counts as a path even if the file is missing, so that the error reports the file.
    """
    return name != "file" and name not in TOPOLOGIES and bool(Path(name).suffix or os.sep in name)


def _as_integers(parameter: str, value: Any) -> Any:
    try:
        return operator.index(value) if parameter in ("processes", "degree") else [*map(operator.index, value)]
    except TypeError:
        kind = "a whole number" if parameter in ("processes", "degree") else "whole numbers"
        raise UsageError(f"{parameter} must be {kind}, not {value!r}") from None


def _describe(name: str, given: dict[str, Any]) -> str:
    words = {"processes": "n"}
    shown = (
        f"{words.get(parameter, parameter)}={','.join(map(str, value)) if isinstance(value, list) else value}"
        for parameter, value in given.items()
    )
    described = ", ".join(shown)
    return f"{name}({described})" if described else name


def _from_file(file: Path, columns: Sequence[str] | None) -> Topology:
    if columns is not None and (isinstance(columns, str) or len(columns) != 2 or len({*map(str.lower, columns)}) != 2):
        raise UsageError(f"columns must be two different names, such as source and target, not {columns!r}")
    parsed = read_graph(file, columns or ())
    require_own_bytes(BYTES_PER_EDGE * len(parsed.edges), f"the graph in {file}")
    return Topology._from_parsed(parsed)
