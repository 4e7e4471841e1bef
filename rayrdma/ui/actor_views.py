"""Shows actors with their health, nodes and failovers: all of them in the overview, or one on its own page."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

from rayrdma.actors.replicated.spec.status import NOT_PARTICIPATING, NodeStatus, Status
from rayrdma.replication.inspection.display import format_duration
from rayrdma.ui.layout import MAX_ROWS, document, format_time, notice, omitted, section
from rayrdma.ui.markup import Html, Query, table, tag
from rayrdma.ui.readings import Reading

LISTED_MEMBERS = 10
LISTED_FAILOVERS = 10

Statuses = Reading[list[Status]]
"""The status of one actor, or that of a pool followed by those of its actors."""


def overview(query: Query, names: Reading[list[str]], readings: dict[str, Statuses]) -> str:
    """Return the page of the whole cluster, given the readings of its stand-alone actors and pools by name."""
    if not readings:
        hint = "No replicated actor is running. Create one, or start stored ones with rayrdma resume."
        return document(query, section("Actors", notice(names), "" if names.value is None else tag("p.empty", hint)))
    shown = {
        name: reading
        for name, reading in readings.items()
        if query.matches(name) or any(query.matches(each.name, each.kind) for each in reading.value or ())
    }
    problems = (tag("p.problem", f"{name}: {each.problem}") for name, each in readings.items() if each.problem)
    headings = "Name", "Class", "Health", "Waiting", "Uncollected errors", "State"
    rows = [_actor_row(query, name, reading) for name, reading in shown.items()]
    return document(
        query,
        tag("div", notice(names), *problems),
        section("Actors", table(headings, rows) if rows else tag("p.empty", "No actor matches the filter.")),
        _members(query, [*shown.values()]),
        _placement(query, [*shown.values()]),
    )


def actor_page(query: Query, reading: Statuses, calls: str = "") -> str:
    """Return the page of one actor or pool, around the section with its calls."""
    if not reading.value:
        return document(query, tag("h1", query.actor), notice(reading))
    status = reading.value[0]
    messages = status.messages
    summary = {
        "class": status.kind,
        "pool": status.pool and _link(query, status.pool),
        "code": status.version,
        "state": f"{status.size:,} bytes",
        "log": f"{status.applied:,} slots over {status.transport}",
        "joined pids": ", ".join(map(str, status.joined)),
        "storage": status.storage or "none",
        "messages": f"{messages.due:,} in flight, {messages.timers:,} scheduled, {messages.failed:,} failed",
    }
    return document(
        query,
        tag("h1", status.name, _health(reading)),
        tag("p.summary", *(tag("span", tag("span.muted", f"{key} "), text) for key, text in summary.items() if text)),
        tag("div", notice(reading), *(tag("p.problem", line) for line in _problems(status))),
        calls or _members(query, [reading]),
        _placement(query, [reading]),
    )


def _link(query: Query, name: str) -> Html:
    return Query(query.token, name).link(name)


def _health(reading: Statuses) -> Html:
    if reading.problem:
        return tag("span.badge.bad", "stale" if reading.value else "no status")
    if not reading.value:
        return tag("span.badge", "loading" if reading.value is None else "stopped")
    status = reading.value[0]
    if status.whole:
        return tag("span.badge.good", "healthy")
    if status.may_lose < 0:
        return tag("span.badge.bad", "no quorum")
    if status.leader is None and not status.joined:
        return tag("span.badge.bad", "no leader responds")
    return tag("span.badge.warning", "degraded")


def _problems(status: Status) -> Iterator[str]:
    if status.lacks:
        yield f"needs {status.lacks}"
    yield from (f"{name}: {each.trouble}" for name, each in status.replicas.items() if each and each.trouble)
    yield from (f"{each.job} is failing (pid {each.pid}): {each.cause}" for each in status.failures)
    yield from (f"messages for {name} wait: {error}" for name, _, error in status.messages.receivers if error)
    yield from status.messages.failures


def _actor_row(query: Query, name: str, reading: Statuses) -> list[str]:
    if not reading.value:
        return [_link(query, name), "", _health(reading), "", "", ""]
    status = reading.value[0]
    kind = f"pool of {sum(status.objects.kinds.values()):,}" if status.objects else status.kind
    waiting = sum(status.tasks.calls.values()) + sum(status.tasks.background.values())
    return [_link(query, name), kind, _health(reading), f"{waiting:,}", _failed(status), f"{status.size:,} bytes"]


def _failed(status: Status) -> str:
    count = status.tasks.failed + status.messages.failed
    return tag("span.badge.bad", f"{count:,}") if count else "0"


def _members(query: Query, readings: list[Statuses]) -> str:
    """Return the table of pooled actors, those with failed messages first."""
    members = [
        (member, reading)
        for reading in readings
        for member in (reading.value or [])[1:]
        if query.matches(member.name, member.kind, member.pool)
    ]
    if not members:
        return ""
    members.sort(key=lambda each: (-each[0].messages.failed, _natural_order(each[0].name)))
    limit = MAX_ROWS if query.more else LISTED_MEMBERS
    rows = (
        (_link(query, each.name), each.kind, _health(reading), each.pool, _failed(each), f"{each.size:,} bytes")
        for each, reading in members[:limit]
    )
    headings = "Name", "Class", "Health", "Pool", "Uncollected errors", "State"
    return section("Pooled actors", table(headings, rows), omitted(query, len(members) - limit))


def _natural_order(name: str) -> str:
    """Return a sort key that puts ``job-2`` before ``job-10``."""
    return re.sub(r"\d+", lambda number: number[0].zfill(20), name)


def _placement(query: Query, readings: list[Statuses]) -> str:
    statuses = [reading.value[0] for reading in readings if reading.value]
    if not statuses:
        return ""
    stale = {reading.value[0].name for reading in readings if reading.value and reading.problem}
    return tag("div.columns", section("Nodes", *_nodes(query, statuses, stale)), _failovers(query, statuses))


def _nodes(query: Query, statuses: list[Status], stale: set[str]) -> Iterator[str]:
    """Yield a heading for each node, and the log copies and replicas that each actor has there."""
    rows: dict[tuple[str, str], list[Html]] = {}
    for status in statuses:
        parts = {
            (node.address or "Lost node", node.id): [_copies(node), *(_replica(status, name) for name in node.replicas)]
            for node in status.nodes
        }
        if unplaced := sorted(status.replicas.keys() - {name for node in status.nodes for name in node.replicas}):
            parts["Unknown node", ""] = [_replica(status, name) for name in unplaced]
        for key, badges in parts.items():
            cells = tag("td", _link(query, status.pool or status.name)), tag("td", *badges)
            rows.setdefault(key, []).append(tag("tr.stale" if status.name in stale else "tr", *cells))
    for (address, node_id), listed in sorted(rows.items()):
        yield tag("h3", address, tag("span.muted", node_id[:8]))
        yield tag("table", *listed)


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


def _failovers(query: Query, statuses: list[Status]) -> Html:
    changes = [(at, status.pool or status.name, process) for status in statuses for at, process in status.leaders]
    rows = [
        (
            tag("span", f"{format_duration(time.time() - at)} ago", title=format_time(at)),
            _link(query, name),
            f"process {process}",
        )
        for at, name, process in sorted(changes, reverse=True)[:LISTED_FAILOVERS]
    ]
    none = tag("p.muted", "No running replica has seen one.")
    return section("Recent failovers", table(("When", "Actor", "New leader"), rows) if rows else none)
