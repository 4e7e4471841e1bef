"""Select the Ray nodes that have the required resources and labels."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import islice
from typing import Any

from rayrdma.model.errors import UsageError

Node = Mapping[str, Any]
"""One entry of `ray.nodes()`."""
ReachabilityProbe = Callable[[Node], bool]
NODE_ID_LABEL = "ray.io/node-id"
PER_NODE_KEYS = ("memory", "object_store_memory", NODE_ID_LABEL)
"""Resources and labels that error messages omit, because their values differ on every node."""


@dataclass(frozen=True)
class Needs:
    """The resources and labels that a node must have to be selected.

    The resources are only a filter. They are not reserved, so everything that is placed on the node shares them.

    Attributes:
        resources: the minimum amount of each Ray resource.
        labels: the Ray node labels that must match.
    """

    resources: Mapping[str, float] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)

    def among(self, nodes: Iterable[Node], here: str, answers: ReachabilityProbe, name: str = "") -> Iterator[str]:
        """Yield the ids of the matching, reachable nodes: the caller's own first, then the others.

        Args:
            nodes: the result of `ray.nodes()`. It reports a lost node as alive for about a minute, so nodes are probed.
            here: the id of the caller's own node, which is never probed.
            answers: the probe, which returns True if a node is reachable. A node is probed only when the iteration
                reaches it.
            name: the name of what is being placed. Each name orders the other nodes differently. Without one, they are
                in address order.
        """
        order = sorted(nodes, key=lambda node: (node["NodeID"] != here, _rank(node, name)))
        for node in order:
            if self._matches(node) and (node["NodeID"] == here or answers(node)):
                yield node["NodeID"]

    @property
    def words(self) -> str:
        """The requirements as text for messages, such as ``GPU=1, zone=a``."""
        return ", ".join(_format_requirements(self.resources, self.labels))

    def _matches(self, node: Node) -> bool:
        enough = all(node["Resources"].get(name, 0) >= minimum for name, minimum in self.resources.items())
        return node["Alive"] and enough and self.labels.items() <= node["Labels"].items()

    def first(
        self, count: int | None, nodes: Sequence[Node], here: str, answers: ReachabilityProbe, name: str = ""
    ) -> tuple[str, ...]:
        """Return the ids of the first ``count`` nodes that `among` yields, or of all of them if ``count`` is None.

        Raises:
            UsageError: fewer than ``count`` nodes qualify, or none does.
        """
        found = tuple(islice(self.among(nodes, here, answers, name), count))
        if len(found) >= (count or 1):
            return found
        wanted = self.words
        if found:
            raise UsageError(
                f"{count} nodes{wanted and f' with {wanted}'} are required, but Ray can reach only {len(found)}; "
                "start more nodes, or request fewer"
            )
        alive = [node for node in nodes if node["Alive"]]
        known = {
            word
            for node in alive
            for word in _format_requirements(self.resources and node["Resources"], self.labels and node["Labels"])
        }
        raise UsageError(
            f"no reachable node has {wanted}; add such a node, or request only what is available: "
            f"{', '.join(sorted(known)) or 'none'}"
        )


def _rank(node: Node, name: str) -> list[str]:
    """Return a node's sort key for a name, by rendezvous hashing: adding or removing a node reorders no others."""
    # The address comes first because it outlasts a restart of Ray. The id only orders the nodes of one host.
    parts = [node["NodeManagerAddress"], node["NodeID"]]
    return [blake2b(f"{part} {name}".encode(), digest_size=8).hexdigest() for part in parts] if name else parts


def _format_requirements(resources: Mapping[str, float], labels: Mapping[str, str]) -> list[str]:
    words = [(name, f"{amount:g}") for name, amount in resources.items()]
    return [f"{name}={value}" for name, value in (*words, *labels.items()) if name not in PER_NODE_KEYS]


ANY = Needs()
"""No requirements: every node matches."""
