"""Shows actors with their health and figures: all of them in the overview, or one on its own page."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from rayrdma.framework.core.inspection.records import CallInfo
from rayrdma.framework.spec.diagnosis import Health, diagnose, has_current_figures
from rayrdma.framework.spec.status import Status
from rayrdma.framework.ui.call_views import matching_calls, search_section
from rayrdma.framework.ui.layout import MAX_ROWS, actor_link, document, notice, omitted, section, staleness
from rayrdma.framework.ui.markup import Html, Query, clipped, table, tag
from rayrdma.framework.ui.placement_views import failovers_section, nodes_section
from rayrdma.framework.ui.readings import Reading

LISTED_ACTORS, LISTED_MEMBERS = 20, 10
NO_STATUS, STALE, UNCONFIRMED, LOADING, STOPPED = "no status", "stale", "unconfirmed", "loading", "stopped"
STYLES: dict[str, str] = {
    **dict.fromkeys((Health.NO_QUORUM, Health.NO_LEADER, NO_STATUS, STALE), ".bad"),
    **dict.fromkeys((Health.DEGRADED, Health.WARNINGS), ".warning"),
    **dict.fromkeys((UNCONFIRMED, LOADING, STOPPED), ""),
    Health.HEALTHY: ".good",
}
"""The style of each verdict, in the order in which actors are listed."""
UNKNOWN = tag("span.muted", "unknown")

Statuses = Reading[list[Status]]
"""The status of one actor, or that of a pool followed by those of its actors."""


class _Entry(NamedTuple):
    """An actor or a pool, with its verdict: a key of `STYLES`."""

    name: str
    reading: Reading[Status]
    verdict: str
    warnings: list[tuple[str, str]]


def overview(
    query: Query,
    names: Reading[dict[str, list[str]]],
    readings: dict[str, Statuses],
    calls: dict[str, Reading[list[CallInfo]]],
) -> str:
    """Return the page of the whole cluster.

    Args:
        readings: those of the stand-alone actors and pools, by name.
        calls: the calls that the filter searches, by the name of their actor.
    """
    if not readings:
        hint = "No replicated actor is running. Create one, or start stored ones with rayrdma resume."
        return document(query, section("Actors", notice(names), "" if names.value is None else tag("p.empty", hint)))
    with_calls = {name for name, each in calls.items() if matching_calls(query, each.value or [])}
    shown = {
        name: reading
        for name, reading in readings.items()
        if name in with_calls or query.matches(name) or any(_matches(query, each) for each in reading.value or ())
    }
    entries = _worst_first([_entry(name, reading) for name, reading in shown.items()])
    limit = MAX_ROWS if query.more else LISTED_ACTORS
    listed, rest = entries[:limit], omitted(query, len(entries) - limit)
    if entries:
        actors = section("Actors", _tally(entries), _table(query, listed, "Waiting"), rest)
    else:
        no_match = "No actor, and no call that is known to wait or to have failed, matches the filter."
        actors = section("Actors", tag("p.empty", no_match))
    return document(
        query,
        notice(names) if names.problem else "",
        actors,
        search_section(query, calls),
        _members(query, [*shown.values()]),
        _placement(query, entries, limit),
    )


def actor_page(query: Query, reading: Statuses, calls: str = "") -> str:
    """Return the page of one actor or pool, around the section with its calls."""
    if not reading.value:
        return document(query, tag("h1", tag("bdi", query.actor)), notice(reading))
    status = reading.value[0]
    entry = _entry(status.name, reading)
    summary = (tag("span", tag("span.muted", f"{key} "), text) for key, text in _summary(query, status) if text)
    warnings = (part for label, text in entry.warnings for part in (tag("dt", label), tag("dd", text)))
    return document(
        query,
        tag("h1", tag("bdi", status.name), _badge(entry.verdict)),
        tag("p.summary" if reading.age_s is None else "p.summary.stale", *summary),
        notice(reading),
        tag("dl.problem.warning" if status.whole else "dl.problem", *warnings, id="warnings"),
        calls or _members(query, [reading]),
        _placement(query, [entry], 1),
    )


def _summary(query: Query, status: Status) -> Iterator[tuple[str, str]]:
    is_known, messages = has_current_figures(status), status.messages
    yield "class", status.kind
    yield "pool", status.pool and Query(query.token, status.pool).link(status.pool)
    yield "code", status.version
    yield "state", f"{status.size:,} bytes" if is_known else "unknown"
    yield "log", f"{status.applied:,} slots over {status.transport}" if is_known else "unknown"
    yield "joined pids", ", ".join(map(str, status.joined))
    yield "storage", status.storage or "none"
    counts = f"{messages.due:,} in flight, {messages.timers:,} scheduled, {messages.failed:,} failed"
    yield "messages", counts if is_known else "unknown"


def _entry(name: str, statuses: Statuses) -> _Entry:
    """Return the entry for the first of these statuses."""
    if not statuses.value:
        verdict = NO_STATUS if statuses.problem else LOADING if statuses.value is None else STOPPED
        return _Entry(name, Reading(None, statuses.problem), verdict, [])
    status = statuses.value[0]
    health, warnings = diagnose(status)
    verdict = str(health)
    if statuses.problem:
        verdict = STALE
    elif statuses.age_s is not None and status.whole:  # the read may be late because the leader has just failed
        verdict = UNCONFIRMED
    return _Entry(name, Reading(status, statuses.problem, statuses.age_s), verdict, warnings)


def _matches(query: Query, status: Status) -> bool:
    return query.matches(status.name, status.kind, status.pool, *status.tasks.calls, *status.tasks.background)


def _worst_first(entries: list[_Entry]) -> list[_Entry]:
    ranks = {verdict: rank for rank, verdict in enumerate(STYLES)}
    return sorted(entries, key=lambda entry: (ranks[entry.verdict], _natural_order(entry.name)))


def _natural_order(name: str) -> str:
    """Return a sort key that puts ``job-2`` before ``job-10``."""
    return re.sub(r"\d+", lambda number: number[0].zfill(20), name.casefold())


def _badge(verdict: str, prefix: str = "") -> Html:
    return tag(f"span.badge{STYLES[verdict]}", f"{prefix}{verdict}")


def _tally(entries: list[_Entry]) -> Html:
    """Return the number of actors with each verdict, which also covers those that are not listed."""
    counts = Counter(entry.verdict for entry in entries) if len(entries) > 1 else {}
    return tag("p", *(_badge(verdict, f"{count:,} ") for verdict, count in counts.items()), id="tally")


def _table(query: Query, entries: list[_Entry], fifth_heading: str) -> Html:
    headings = "Name", "Class", "Health", "Details", fifth_heading, "Uncollected errors", "State"
    return table(headings, (_row(query, entry) for entry in entries))


def _row(query: Query, entry: _Entry) -> list[str]:
    status = entry.reading.value
    lines = [staleness(entry.reading) if status or entry.reading.problem else ""]
    lines += (f"{label}: {text}" for label, text in entry.warnings)
    details = clipped("\n".join(filter(None, lines)))
    if status is None:
        return [actor_link(query, entry.name), "", _badge(entry.verdict), details, UNKNOWN, UNKNOWN, UNKNOWN]
    kind, figures = status.kind, [UNKNOWN] * 3
    if has_current_figures(status):
        kind = f"pool of {sum(status.objects.kinds.values()):,}" if status.objects else kind
        figures = [tag("span" if entry.reading.age_s is None else "span.stale", each) for each in _figures(status)]
    if status.pool:  # a pooled actor has no coroutines, so nothing waits
        figures[0] = actor_link(query, status.pool)
    return [actor_link(query, entry.name), clipped(kind), _badge(entry.verdict), details, *figures]


def _figures(status: Status) -> tuple[str, str, str]:
    waiting = sum(status.tasks.calls.values()) + sum(status.tasks.background.values())
    failed = status.tasks.failed + status.messages.failed
    return f"{waiting:,}", tag("span.badge.bad", f"{failed:,}") if failed else "0", f"{status.size:,} bytes"


def _members(query: Query, readings: list[Statuses]) -> str:
    """Return the table of pooled actors."""
    members = [
        _entry(member.name, replace(reading, value=[member]))
        for reading in readings
        for member in (reading.value or [])[1:]
        if _matches(query, member)
    ]
    if not members:
        return ""
    limit = MAX_ROWS if query.more else LISTED_MEMBERS
    listed = _worst_first(members)[:limit]
    return section("Pooled actors", _table(query, listed, "Pool"), omitted(query, len(members) - limit))


def _placement(query: Query, entries: list[_Entry], limit: int) -> str:
    """Return the nodes of the first ``limit`` actors, and the failovers of all."""
    statuses = [entry.reading.value for entry in entries if entry.reading.value]
    if not statuses:
        return ""
    nodes = nodes_section(query, [entry.reading for entry in entries[:limit]], omitted(query, len(entries) - limit))
    return tag("div.columns", nodes, failovers_section(query, statuses))
