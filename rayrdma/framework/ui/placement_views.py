"""Shows on which nodes actors have their log copies and replicas, and their recent failovers."""

from __future__ import annotations

import time
from collections.abc import Iterator

from rayrdma.framework.core.inspection.display import format_duration
from rayrdma.framework.spec.status import NOT_PARTICIPATING, NodeStatus, Status
from rayrdma.framework.ui.layout import actor_link, format_time, section
from rayrdma.framework.ui.markup import Html, Query, table, tag
from rayrdma.framework.ui.readings import Reading

LISTED_FAILOVERS = 10


def nodes_section(query: Query, readings: list[Reading[Status]], footer: str = "") -> Html:
    """Return a heading for each node, and the log copies and replicas that each actor has there."""
    rows: dict[tuple[str, str], list[Html]] = {}
    for reading in readings:
        if (status := reading.value) is None:
            continue
        for key, badges in _parts(status):
            cells = tag("td", actor_link(query, status.pool or status.name)), tag("td", *badges)
            rows.setdefault(key, []).append(tag("tr" if reading.age_s is None else "tr.stale", *cells))
    nodes = (
        part
        for (address, node_id), listed in sorted(rows.items())
        for part in (tag("h3", address, tag("span.muted", node_id[:8])), tag("table", *listed))
    )
    return section("Nodes", *nodes, footer)


def _parts(status: Status) -> Iterator[tuple[tuple[str, str], list[Html]]]:
    """Yield the address and id of each node of an actor, with a badge for each part of the actor there."""
    for node in status.nodes:
        replicas = (_replica(status, name) for name in node.replicas)
        yield (node.address or "Lost node", node.id), [_copies(node), *replicas]
    if unplaced := sorted(status.replicas.keys() - {name for node in status.nodes for name in node.replicas}):
        yield ("Unknown node", ""), [_replica(status, name) for name in unplaced]


def _copies(node: NodeStatus) -> Html:
    text = f"{node.memories} log {'copy' if node.memories == 1 else 'copies'}"
    return tag("span.badge", text) if node.reachable else tag("span.badge.bad", f"{text}, unreachable")


def _replica(status: Status, name: str) -> Html:
    replica = status.replicas[name]
    if replica is None:
        return tag("span.badge.bad", "replica not responding", title=name)
    if replica.process == NOT_PARTICIPATING:
        return tag("span.badge.warning", "replica not participating", title=name)
    process = f"process {replica.process}, pid {replica.pid}"
    if replica.leads:
        return tag("span.badge.good", f"leader: {process}", title=name)
    lag = status.applied - replica.applied
    return tag("span.badge", f"follower: {process}", f", {lag:,} behind" if lag else "", title=name)


def failovers_section(query: Query, statuses: list[Status]) -> Html:
    """Return the latest leader changes of these actors."""
    changes = [(at, status.pool or status.name, process) for status in statuses for at, process in status.leaders]
    rows = [
        (
            tag("span", f"{format_duration(time.time() - at)} ago", title=format_time(at)),
            actor_link(query, name),
            f"process {process}",
        )
        for at, name, process in sorted(changes, reverse=True)[:LISTED_FAILOVERS]
    ]
    none = tag("p.muted", "No running replica has seen one.")
    return section("Recent failovers", table(("When", "Actor", "New leader"), rows) if rows else none)
