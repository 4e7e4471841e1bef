"""What is on an HTML page, and what it would take from elsewhere."""

from __future__ import annotations

import re
from collections import Counter
from html.parser import HTMLParser

ALONE = ("meta", "col")
"""Elements without an end."""
LOADING = ("script", "link", "img", "iframe", "object")


class Page(HTMLParser):
    """A page whose elements all end, with its text and the number of elements of each kind."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.text: list[str] = []
        self.tags: Counter[str] = Counter()
        self._ids: Counter[str] = Counter()
        self._references: list[str] = []
        self._open: list[str] = []
        self.feed(page)
        assert self._open == []
        assert set(self._ids.values()) <= {1}

    @property
    def loads(self) -> list[str]:
        """All that is not on the page itself."""
        inside = {f"#{name}" for name in self._ids}
        return [reference for reference in self._references if reference not in inside]

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.tags[tag] += 1
        self._open += [tag] if tag not in ALONE else []
        self._references += [tag] if tag in LOADING else []
        for name, value in attributes:
            if name == "id":
                self._ids[value or ""] += 1
            elif name.endswith(("href", "src")):
                self._references.append(value or "")
            else:
                self._references += re.findall(r"url\((.*?)\)", value or "")

    def handle_endtag(self, tag: str) -> None:
        assert self._open.pop() == tag

    def handle_data(self, data: str) -> None:
        if self._open and self._open[-1] != "style":
            self.text.append(data)
