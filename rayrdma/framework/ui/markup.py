"""Builds HTML in which every plain string is escaped, so that a user's text stays text."""

from __future__ import annotations

import html
import unicodedata
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import urlencode

from rayrdma.framework.core.inspection.display import JOINERS_AND_MARKS, printable

_WITHOUT_JOINERS = dict.fromkeys(map(ord, JOINERS_AND_MARKS))


class Html(str):
    """Markup that `tag` does not escape again. Any string operation on it returns plain text."""

    __slots__ = ()


class Query(NamedTuple):
    """The parameters of the page's URL, which are all the state that the page has.

    Attributes:
        token: the secret that admits a request.
        actor: the name of the open actor; empty for the overview.
        call: the id of the open call.
        variables: not empty if that call's variables were requested.
        find: the text by which actors or calls are filtered.
        more: not empty if long lists were requested.
    """

    token: str
    actor: str = ""
    call: str = ""
    variables: str = ""
    find: str = ""
    more: str = ""

    def link(self, label: str) -> Html:
        """Return a link to the page with these parameters."""
        given = {name: value for name, value in self._asdict().items() if value}
        return tag("a", label, href=f"?{urlencode(given, errors='replace')}")

    def matches(self, *texts: str) -> bool:
        """Return whether an entry with these texts passes the filter."""
        return not self.find or _searchable(self.find).strip() in _searchable(" ".join(texts))


def _searchable(text: str) -> str:
    """Remove the differences that a reader cannot see or easily type: case, composition, width and joiners."""
    return unicodedata.normalize("NFKC", text).casefold().translate(_WITHOUT_JOINERS)


def tag(selector: str, *children: str, **attributes: str) -> Html:
    """Return an element. The selector is its name followed by its classes, such as ``span.badge.bad``."""
    name, *classes = selector.split(".")
    if classes:
        attributes["class"] = " ".join(classes)
    listed = "".join(f' {key}="{_escape(value)}"' for key, value in attributes.items())
    content = "".join(child if isinstance(child, Html) else _escape(child) for child in children)
    return Html(f"<{name}{listed}>" if name in ("input", "meta") else f"<{name}{listed}>{content}</{name}>")


def clipped(text: str, shown: str = "") -> Html:
    """Return a user's text, or ``shown`` in its place, in at most two lines. Its tooltip has all of the text."""
    return tag("div.clipped", shown or tag("bdi", text), title=text)


def table(headings: Iterable[str], rows: Iterable[Iterable[str]]) -> Html:
    """Return a table with one row of headings."""
    head = tag("tr", *(tag("th", heading) for heading in headings))
    return tag("table", head, *(tag("tr", *(tag("td", cell) for cell in row)) for row in rows))


def facts(values: dict[str, str]) -> Html:
    """Return a list of the labelled values that are not empty."""
    return tag("dl", *(part for label, text in values.items() if text for part in (tag("dt", label), tag("dd", text))))


def _escape(text: str) -> str:
    return html.escape(printable(text, keep="\n\t"))
