"""Which machines of a Ray cluster are chosen, out of what Ray tells of them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from rayrdma.model.errors import UsageError

Node = Mapping[str, Any]
"""One of `ray.nodes`."""
Answers = Callable[[Node], bool]
UNTOLD = ("memory", "object_store_memory", "ray.io/node-id")
"""Resources and labels that every machine has others of."""


@dataclass(frozen=True)
class Needs:
    """What a machine must have to be chosen. Nothing of it is reserved: all that is put there shares it.

    Attributes:
        resources: of Ray, at least so much of each.
        labels: of its Ray node.
    """

    resources: Mapping[str, float] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)

    def among(self, nodes: Iterable[Node], here: str, answers: Answers) -> Iterator[str]:
        """The machines that have it and answer: ``here``, and then the others by their addresses.

        Args:
            nodes: as `ray.nodes` tells them; for a minute it goes on to tell of one that is lost.
            answers: whether one can be reached. Only those are asked that are taken.
        """
        order = sorted(nodes, key=lambda node: (node["NodeID"] != here, node["NodeManagerAddress"], node["NodeID"]))
        for node in order:
            if self._met(node) and (node["NodeID"] == here or answers(node)):
                yield node["NodeID"]

    @property
    def words(self) -> str:
        """What is needed, for people to read."""
        return ", ".join(_words(self.resources, self.labels))

    def _met(self, node: Node) -> bool:
        enough = all(node["Resources"].get(name, 0) >= least for name, least in self.resources.items())
        return node["Alive"] and enough and self.labels.items() <= node["Labels"].items()

    def first(self, count: int | None, nodes: Sequence[Node], here: str, answers: Answers) -> tuple[str, ...]:
        """So many of these, or all.

        Raises:
            UsageError: there are not so many, or none.
        """
        found = tuple(islice(self.among(nodes, here, answers), count))
        if len(found) >= (count or 1):
            return found
        wanted = self.words
        if found:
            raise UsageError(
                f"it is to be on {count} machines{wanted and f' with {wanted}'}, and Ray has {len(found)} that can be "
                "reached; start more, or ask for fewer"
            )
        there = [node for node in nodes if node["Alive"]]
        known = {
            word
            for node in there
            for word in _words(self.resources and node["Resources"], self.labels and node["Labels"])
        }
        raise UsageError(f"no machine that can be reached has {wanted}; there are {', '.join(sorted(known)) or 'none'}")


def _words(resources: Mapping[str, float], labels: Mapping[str, str]) -> list[str]:
    words = [(name, f"{amount:g}") for name, amount in resources.items()]
    return [f"{name}={value}" for name, value in (*words, *labels.items()) if name not in UNTOLD]


ANY = Needs()
"""Any machine will do."""
