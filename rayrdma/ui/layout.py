"""The frame of the page, and the parts that its views share."""

from __future__ import annotations

import time
from typing import Any

from rayrdma.ui.assets import SCRIPT, STYLE
from rayrdma.ui.markup import Html, Query, tag
from rayrdma.ui.readings import Reading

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
    header = tag(
        "header",
        Query(query.token).link("rayrdma"),
        tag("span.muted", "read-only"),
        tag("input", id="find", type="search", placeholder="Filter actors or calls", value=query.find),
    )
    offline = tag("p.problem", id="offline", role="alert", hidden="")
    body = tag("body", header, offline, tag("main", *sections), tag("script", Html(SCRIPT)))
    return f"<!doctype html>{tag('html', head, body, lang='en')}"


def section(title: str, *children: str) -> Html:
    """Return a box with a heading."""
    return tag("section", tag("h2", title), *children, id=title.lower().replace(" ", "-"))


def notice(reading: Reading[Any]) -> Html:
    """Return the line that says why a reading is stale or missing. It is empty for a current one."""
    if reading.problem:
        return tag("p.problem", reading.problem)
    return tag("p.muted", "Loading…" if reading.value is None else "")


def omitted(query: Query, count: int) -> str:
    """Return the line below a list that has left out ``count`` entries, if that is positive."""
    if count <= 0:
        return ""
    remedy = "use the filter to find one" if query.more else query._replace(more="1").link("show more")
    return tag("p.muted", f"and {count:,} more; ", remedy)


def format_time(at: float | None) -> str:
    """Return a time with its zone, which may not be the browser's. Empty for None."""
    return "" if at is None else time.strftime("%F %T %Z", time.localtime(at))
