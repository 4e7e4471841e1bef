"""Lengths of shortest paths in a weighted graph, computed when they are first needed.

All pairs of 100,000 nodes would take 80 GB, and one search from each node would take hours. A large graph is therefore
searched from both ends of a pair, which for two neighbours visits only a few nodes around them. This module needs no
NumPy, because each Ray actor of a run imports it.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush

Arc = tuple[int, int, float]
"""A link from one node to another, and its length."""
Neighbours = Sequence[dict[int, float]]
"""For each node, the length of the link to each of its neighbours."""

MAX_NODES_WITH_ROWS = 2_000
"""Up to this size, one search finds and keeps the lengths from a node to all others. They take at most 32 MB."""
MAX_NODES_WITH_EXACT_LONGEST = 200
MAX_CACHED_PAIRS = 2_000_000
DECIMALS = 9
"""The rounding of a length, which hides the order in which its links were added up."""


class ShortestPaths:
    """The shortest paths between the nodes 0 to ``n`` - 1.

    A link that is listed in only one direction has the same length in the other. Of parallel links, the shortest
    counts. The length from a node to itself is that of its loop, or else 0.
    """

    def __init__(self, n: int, arcs: Iterable[Arc]) -> None:
        self._outgoing: Neighbours = [{} for _ in range(n)]
        for one, other, length in arcs:
            self._outgoing[one][other] = min(length, self._outgoing[one].get(other, math.inf))
        is_symmetric = True
        for one, links in enumerate(self._outgoing):
            for other, length in links.items():
                is_symmetric &= self._outgoing[other].setdefault(one, length) == length
        self._incoming = self._outgoing
        if not is_symmetric:
            self._incoming = [
                {other: self._outgoing[other][one] for other in links} for one, links in enumerate(self._outgoing)
            ]
        self._rows: dict[int, Sequence[float]] = {}
        self._pairs: dict[int, float] = {}

    def length(self, one: int, other: int) -> float:
        """Return the length of the shortest path from ``one`` to ``other``, which is infinite if there is none."""
        n = len(self._outgoing)
        if one == other:
            return self._outgoing[one].get(one, 0.0)
        if n <= MAX_NODES_WITH_ROWS:
            return self._row(one)[other]
        if one > other and self._incoming is self._outgoing:
            one, other = other, one
        if (length := self._pairs.get(one * n + other)) is None:
            if len(self._pairs) >= MAX_CACHED_PAIRS:
                self._pairs.clear()
            length = self._pairs[one * n + other] = round(self._search_from_both_ends(one, other), DECIMALS)
        return length

    def longest(self) -> float:
        """Return the largest `length`. For a large graph, return a bound: the longest detour through node 0."""
        n = len(self._outgoing)
        loops = max(self.length(node, node) for node in range(n))
        if n <= MAX_NODES_WITH_EXACT_LONGEST:
            return max(loops, *(max(self._row(node)) for node in range(n)))
        inward = self._row(0) if self._incoming is self._outgoing else _lengths_from(0, self._incoming)
        return max(loops, max(inward) + max(self._row(0)))

    def first_unreachable(self) -> int | None:
        """Return the first node to which node 0 has no path, or None if the graph is connected."""
        return next((node for node, length in enumerate(self._row(0)) if length == math.inf), None)

    def _row(self, node: int) -> Sequence[float]:
        if (row := self._rows.get(node)) is None:
            row = self._rows[node] = _lengths_from(node, self._outgoing)
        return row

    def _search_from_both_ends(self, one: int, other: int) -> float:
        best = self._outgoing[one].get(other, math.inf)
        near = [(0.0, one)], {one: 0.0}, self._outgoing
        far = [(0.0, other)], {other: 0.0}, self._incoming
        # Any path that is still unknown passes through both frontiers.
        while near[0] and far[0] and near[0][0][0] + far[0][0][0] < best:
            # Extend the end with less work ahead, or each search at a star's hub would visit all its leaves.
            if len(near[0]) + len(near[2][near[0][0][1]]) > len(far[0]) + len(far[2][far[0][0][1]]):
                near, far = far, near
            (frontier, lengths, neighbours), opposite = near, far[1]
            so_far, node = heappop(frontier)
            if so_far > lengths[node]:
                continue
            for neighbour, link in neighbours[node].items():
                if (length := so_far + link) < best and length < lengths.get(neighbour, math.inf):
                    lengths[neighbour] = length
                    heappush(frontier, (length, neighbour))
                    if neighbour in opposite:
                        best = min(best, length + opposite[neighbour])
        return best


def _lengths_from(start: int, neighbours: Neighbours) -> Sequence[float]:
    """Return the length of the shortest path from ``start`` to each node, by Dijkstra's algorithm."""
    lengths, frontier = [math.inf] * len(neighbours), [(0.0, start)]
    lengths[start] = 0.0
    while frontier:
        so_far, node = heappop(frontier)
        if so_far > lengths[node]:
            continue
        for neighbour, link in neighbours[node].items():
            if (length := so_far + link) < lengths[neighbour]:
                lengths[neighbour] = length
                heappush(frontier, (length, neighbour))
    return array("d", [round(length, DECIMALS) for length in lengths])
