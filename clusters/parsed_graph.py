"""A graph as parsed from a file, before it is validated as a shared-memory graph."""

from __future__ import annotations

import warnings
from collections import Counter
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path

from rayrdma.model.errors import UsageError

_CONTROL_TO_SPACE = dict.fromkeys([*range(32), *range(127, 160), *range(0xD800, 0xE000)], " ")
"""Replaces control characters and lone surrogates with spaces, because node names are printed to terminals."""


@dataclass
class ParsedGraph:
    """The nodes and edges of a graph as a parser read them, not yet validated.

    Attributes:
        source: the file or the name of the graph, for error messages.
        names: the display name of each node, keyed by the node's id in the source.
        edges: (first node, second node, whether the edge is directed, line number or 0 if unknown) for each edge.
        weights: the weight of each edge as the source spells it, or "". Only latencies use them.
        one_way_advice: what the error about a directed edge without a reverse edge tells the user to do.
    """

    source: Path | str
    names: dict[str, str] = field(default_factory=dict)
    edges: list[tuple[str, str, bool, int]] = field(default_factory=list)
    weights: list[str] = field(default_factory=list)
    one_way_advice: str = "save the graph as undirected"

    def node(self, node: str, name: str | None = None) -> None:
        """Add a node. Its display name defaults to its id.

        Raises:
            UsageError: a node with this id already exists.
        """
        if node in self.names:
            raise UsageError(f"{self.source} has a second node {node!r}; give each node a unique id")
        self.names[node] = name or node

    def edge(self, one: str, other: str, directed: bool = False, line: int = 0, weight: str = "") -> None:
        """Add an edge. Its nodes may be added later; `numbered` checks that they exist."""
        self.edges.append((one, other, directed, line))
        self.weights.append(weight)

    def where(self, line: int) -> str:
        """Describe a position in the source for an error message. Line 0 means that the line is unknown."""
        return f"line {line} of {self.source}" if line else str(self.source)

    def separate_sides(self) -> None:
        """Treat the first and the second endpoints of the edges as different nodes, even if their ids are equal.

        If any are equal, the nodes become ``left1``, ``left2``, ..., ``right1``, ``right2``, ..., in that order.
        """
        left, right = {edge[0] for edge in self.edges}, {edge[1] for edge in self.edges}
        if left.isdisjoint(right):
            return
        nodes = self._ordered_nodes()
        names = [f"left{node}" for node in nodes if node in left or node not in right]
        names += [f"right{node}" for node in nodes if node in right]
        self.names = {name: name for name in names}
        self.edges = [(f"left{one}", f"right{other}", directed, line) for one, other, directed, line in self.edges]

    def numbered(self) -> tuple[list[str], list[tuple[int, int]]]:
        """Return the names from `numbered_nodes`, and the edges between the nodes' numbers.

        Loops and parallel links do not change who can access which memory, so they are dropped with one warning.

        Raises:
            UsageError: an edge refers to an unknown node, or is directed and has no reverse edge.
        """
        ordered, number = self.numbered_nodes()
        names = self._unique_names()
        # The two directions of an edge are different pairs, because many files list both.
        pairs: set[tuple[int, int]] = set()
        redundant: list[tuple[str, str, int]] = []
        for one, other, _, line in self.edges:
            pair = number[one], number[other]
            if one == other or pair in pairs:
                redundant.append((names[one], names[other], line))
            else:
                pairs.add(pair)
        for one, other, directed, line in self.edges:
            if directed and one != other and (number[other], number[one]) not in pairs:
                raise UsageError(
                    f"{self.where(line)} has a directed edge from {names[one]!r} to {names[other]!r} and none back; "
                    f"connections go both ways, so {self.one_way_advice}"
                )
        if redundant:
            self._warn_of_redundant_edges(redundant)
        return ordered, list(pairs)

    def numbered_nodes(self) -> tuple[list[str], dict[str, int]]:
        """Number the nodes from 0, and return their names in that order and the number of each id.

        If all names are integers, the nodes are sorted numerically. Otherwise they keep the order of the source.

        Raises:
            UsageError: an edge refers to an unknown node.
        """
        number = {node: process for process, node in enumerate(self._ordered_nodes())}
        for one, other, _, line in self.edges:
            for end in (one, other):
                if end not in number:
                    raise UsageError(f"{self.where(line)} has an edge to {end!r}, which is not one of its nodes")
        names = self._unique_names()
        return [names[node].translate(_CONTROL_TO_SPACE) for node in number], number

    def _ordered_nodes(self) -> list[str]:
        # If a name is repeated, the names do not define an order, so the ids do.
        has_repeats = len(set(self.names.values())) < len(self.names)
        keys = {node: node for node in self.names} if has_repeats else self.names
        if all(key.removeprefix("-").isdecimal() for key in keys.values()):
            return sorted(keys, key=lambda node: Decimal(keys[node]))  # int refuses numbers with thousands of digits
        return list(keys)

    def _unique_names(self) -> dict[str, str]:
        """Return each node's name. Nodes that share a name get their ids appended, as in ``London (7)``."""
        uses = Counter(self.names.values())
        names = dict(self.names)
        for node, name in self.names.items():
            if uses[name] > 1:
                while uses[names[node]]:  # another node may already be called "London (7)"
                    names[node] += f" ({node})"
                uses[names[node]] = 1
        return names

    def _warn_of_redundant_edges(self, redundant: list[tuple[str, str, int]]) -> None:
        kinds = Counter("loop" if one == other else "parallel link" for one, other, _ in redundant)
        counts = " and ".join(f"{count:,} {kind}{'s' if count > 1 else ''}" for kind, count in sorted(kinds.items()))
        one, other, line = redundant[0]
        warnings.warn(
            f"ignored {counts} in {self.source}, starting with {one!r} to {other!r}"
            f"{f' in line {line}' if line else ''}; such links do not change who can access which memory",
            stacklevel=1,
        )
