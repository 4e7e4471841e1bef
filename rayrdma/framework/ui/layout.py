"""The frame of the page, and the parts that its views share."""

from __future__ import annotations

import time
from typing import Any

from rayrdma.framework.core.inspection.display import format_duration
from rayrdma.framework.spec.names import MAX_ACTOR_NAME_CHARS
from rayrdma.framework.ui.assets import SCRIPT, STYLE
from rayrdma.framework.ui.markup import Html, Query, clipped, tag
from rayrdma.framework.ui.readings import Reading

MAX_ROWS = 500
"""The length of a list after a click on "show more". The filter reaches the other entries."""


def document(query: Query, *sections: str) -> str:
    """Return the whole page. Its script refreshes only ``main``."""
    head = tag(
        "head",
        tag("meta", name="viewport", content="width=device-width"),
        tag("title", "rayrdma"),
        tag("style", Html(STYLE)),
    )
    hint, max_chars = "Filter actors or calls", str(MAX_ACTOR_NAME_CHARS)
    header = tag(
        "header",
        Query(query.token).link("rayrdma"),
        tag("span.muted", "read-only"),
        tag("input", id="find", type="search", dir="auto", maxlength=max_chars, placeholder=hint, value=query.find),
    )
    offline = tag("p.problem", id="offline", role="alert", hidden="")
    # The script matches elements by position, so a part that comes and goes must not shift the others.
    main = tag("main", *(tag("div", each) for each in sections))
    body = tag("body", header, offline, main, tag("script", Html(SCRIPT)))
    return f"<!doctype html>{tag('html', head, body, lang='en')}"


def section(title: str, *children: str) -> Html:
    """Return a box with a heading."""
    return tag("section", tag("h2", title), *children, id=title.lower().replace(" ", "-"))


def actor_link(query: Query, name: str) -> Html:
    """Return a link to the page of an actor or a pool."""
    return clipped(name, Query(query.token, name).link(name))


def staleness(reading: Reading[Any]) -> str:
    """Return why a reading is stale or missing, and its age. Empty for a current one."""
    if reading.age_s is None:
        return reading.problem or ("Loading…" if reading.value is None else "")
    return f"{reading.problem or 'waiting for a response'}; showing data from {format_duration(reading.age_s)} ago"


def notice(reading: Reading[Any]) -> Html:
    """Return `staleness` as a line of its own."""
    return tag("p.problem" if reading.problem else "p.muted", staleness(reading))


def omitted(query: Query, count: int) -> str:
    """Return the line below a list that has left out ``count`` entries, if that is positive."""
    if count <= 0:
        return ""
    remedy = "use the filter to find one" if query.more else query._replace(more="1").link("show more")
    return tag("p.muted", f"and {count:,} more; ", remedy)


def format_time(at: float | None) -> str:
    """Return a time with its zone, which may not be the browser's. Empty for None."""
    return "" if at is None else time.strftime("%F %T %Z", time.localtime(at))
