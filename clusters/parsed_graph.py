"""A graph as parsed from a file, before it is validated as a shared-memory graph."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from rayrdma.model.errors import UsageError

_CONTROL_TO_SPACE = dict.fromkeys([*range(32), *range(127, 160)], " ")
"""A translation table that replaces control characters with spaces, because node names are printed to terminals."""


@dataclass
class ParsedGraph:
    """The nodes and edges of a graph as a parser read them, not yet validated.

    Attributes:
        source: the file or the name of the graph, for error messages.
        names: the display name of each node, keyed by the node's id in the source.
        edges: (first node, second node, whether the edge is directed, line number or 0 if unknown) for each edge.
    """

    source: Path | str
    names: dict[str, str] = field(default_factory=dict)
    edges: list[tuple[str, str, bool, int]] = field(default_factory=list)

    def node(self, node: str, name: str | None = None) -> None:
        """Add a node. Its display name defaults to its id.

        Raises:
            UsageError: a node with this id already exists.
        """
        if node in self.names:
            raise UsageError(f"{self.source} has a second node {node!r}; give each node a unique id")
        self.names[node] = name or node

    def edge(self, one: str, other: str, directed: bool = False, line: int = 0) -> None:
        """Add an edge. Its nodes may be added later; `numbered` checks that they exist."""
        self.edges.append((one, other, directed, line))

    def where(self, line: int) -> str:
        """Describe a position in the source for an error message. Line 0 means that the line is unknown."""
        return f"line {line} of {self.source}" if line else str(self.source)

    def numbered(self) -> tuple[list[str], list[tuple[int, int]]]:
        """Number the nodes from 0, and return their names in that order and the edges between the numbers.

        If all names are integers, the nodes are sorted numerically. Otherwise they keep the order of the source.

        Raises:
            UsageError: an edge refers to an unknown node, is a self-loop, is repeated, or is directed and has no
                reverse edge.
        """
        names = self.names
        if len(set(names.values())) < len(names):
            names = {node: node for node in names}
        nodes = list(names)
        if all(name.removeprefix("-").isdecimal() for name in names.values()):
            nodes.sort(key=lambda node: int(names[node]))
        number = {node: process for process, node in enumerate(nodes)}
        seen: set[tuple[int, int]] = set()
        for one, other, _, line in self.edges:
            for end in (one, other):
                if end not in number:
                    raise UsageError(f"{self.where(line)} has an edge to {end!r}, which is not one of its nodes")
            if one == other:
                raise UsageError(
                    f"{self.where(line)} joins {names[one]!r} to itself; remove it: a process has its own memory"
                )
            edge = number[one], number[other]
            if edge in seen:
                raise UsageError(
                    f"{self.where(line)} joins {names[one]!r} and {names[other]!r} a second time; remove the duplicate"
                )
            seen.add(edge)
        for one, other, directed, line in self.edges:
            if directed and (number[other], number[one]) not in seen:
                raise UsageError(
                    f"{self.where(line)} has a directed edge from {names[one]!r} to {names[other]!r} and none back; "
                    "connections go both ways, so save the graph as undirected"
                )
        return [names[node].translate(_CONTROL_TO_SPACE) for node in nodes], list(seen)
