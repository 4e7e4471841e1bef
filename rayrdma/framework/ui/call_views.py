"""Shows an actor's calls in groups, and one call with its stack or traceback."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator

from rayrdma.framework.api.inspection import RETAINED_CALLS
from rayrdma.framework.core.inspection.display import format_duration, group_calls, without_colours
from rayrdma.framework.core.inspection.records import CallFrame, CallInfo
from rayrdma.framework.ui.layout import MAX_ROWS, format_time, notice, omitted, section
from rayrdma.framework.ui.markup import Html, Query, clipped, facts, table, tag
from rayrdma.framework.ui.readings import Reading

CALLS_PER_GROUP = 5
LISTED_MATCHES = 10
SHORT_ID_CHARS = 40
"""A longer id may be cut in its heading, so the details repeat it."""


def calls_section(query: Query, calls: Reading[list[CallInfo]], call: Reading[CallInfo]) -> Html:
    """Return the list of calls, and beside it the open call if there is one."""
    listing = section("Calls", notice(calls), *(() if calls.value is None else _listing(query, calls.value)))
    if not query.call:
        return tag("div", listing)
    heading = tag("h2", clipped(query.call), query._replace(call="", variables="").link("close"))
    details = () if call.value is None else _details(query, call.value)
    return tag("div.columns", listing, tag("section", heading, notice(call), *details, id="call"))


def matching_calls(query: Query, calls: list[CallInfo]) -> list[CallInfo]:
    """Return the calls that pass the filter."""
    return [
        call
        for call in calls
        if query.matches(call.id, call.name, call.state, call.function, call.location, call.awaits, call.error)
    ]


def search_section(query: Query, calls: dict[str, Reading[list[CallInfo]]]) -> str:
    """Return the overview's list of the calls that pass the filter, given those of each actor that was searched."""
    found = [(actor, call) for actor, each in calls.items() for call in matching_calls(query, each.value or [])]
    unconfirmed = [actor for actor, each in calls.items() if each.value is None or each.age_s is not None]
    if not (found or unconfirmed):
        return ""
    limit = MAX_ROWS if query.more else LISTED_MATCHES
    rows = [
        (_label(query._replace(actor=actor), call), clipped(actor), _state(call), call.function)
        for actor, call in found[:limit]
    ]
    return section(
        "Calls",
        clipped(f"No current list of calls from {', '.join(unconfirmed)}") if unconfirmed else "",
        table(("Call", "Actor", "State", "Function"), rows) if rows else "",
        omitted(query, len(found) - limit),
    )


def _listing(query: Query, calls: list[CallInfo]) -> Iterator[str]:
    states = Counter(call.state for call in calls)
    summary = ", ".join(f"{count:,} {state}" for state, count in states.most_common())
    if sum(call.expires is not None for call in calls) >= RETAINED_CALLS:
        summary += " (older results are not listed)"
    yield tag("p.muted", summary or "No call or task is waiting, has failed or is retained.")
    groups = group_calls(matching_calls(query, calls))
    if calls and not groups:
        yield tag("p", "No listed call matches. ", _link(query, query.find, "Look it up as an id"))
    limit = MAX_ROWS if query.more else CALLS_PER_GROUP
    for group in groups:
        first = group[0]
        badge = tag(f"span.badge.{first.state}", f"{len(group):,} {first.state}")
        place = ", ".join(filter(None, (first.location, first.version and f"code {first.version}")))
        yield tag("h3", badge, first.function or "unknown", tag("span.muted", place))
        yield tag("table.calls", *(_row(query, call) for call in group[:limit]))
        yield omitted(query, len(group) - limit)


def _link(query: Query, call_id: str, label: str) -> Html:
    """Return a link to a call. A request for variables does not carry over to it."""
    return query._replace(call=call_id, variables="").link(label)


def _label(query: Query, call: CallInfo) -> Html:
    label = f"{call.id} {call.name}".rstrip()
    return clipped(label, _link(query, call.id, label))


def _state(call: CallInfo) -> Html:
    return tag(f"span.badge.{call.state}", call.state)


def _row(query: Query, call: CallInfo) -> Html:
    return tag(
        "tr.open" if call.id == query.call else "tr",
        tag("td", _label(query, call)),
        tag("td", clipped(f"awaits {call.awaits}" if call.awaits else without_colours(call.error))),
        tag("td.muted", "" if call.started is None else f"{format_duration(time.time() - call.started)} old"),
    )


def _details(query: Query, call: CallInfo) -> Iterator[str]:
    yield facts(
        {
            "id": tag("bdi", call.id) if len(call.id) > SHORT_ID_CHARS else "",
            "state": _state(call),
            "function": call.function,
            "name": call.name,
            "started": format_time(call.started),
            "ended": format_time(call.ended),
            "expires": format_time(call.expires),
            "code": call.version,
            "awaits": call.awaits,
            "result": call.result,
        }
    )
    if call.stack:
        variables, label = ("", "hide variables") if query.variables else ("1", "show variables")
        toggle = query._replace(variables=variables).link(label)
        yield tag("h3", "Stack", tag("span.muted", "most recent call last"), toggle)
        yield from map(_frame, call.stack)
    if call.traceback or call.error:
        yield tag("h3", "Traceback" if call.traceback else "Error")
        yield tag("pre", without_colours("\n".join(filter(None, (call.traceback, call.error)))))


def _frame(frame: CallFrame) -> Html:
    place = tag("span.muted", f" {frame.file}:{frame.line}")
    return tag("div.frame", tag("b", frame.function), place, tag("pre", frame.source), facts(frame.variables))
