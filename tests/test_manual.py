"""The README and the manual stay short, the users' pages need no internal terms, and no link is dead."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
MANUAL = sorted((ROOT / "docs").rglob("*.md"))
GUIDES = sorted((ROOT / "docs/guides").glob("*.md"))
PAGES = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "examples").rglob("*.md")), *MANUAL]


def prose(page):
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text("utf-8"))


def anchors(page):
    headings = re.findall(r"(?m)^#+ (.*)", prose(page))
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def is_dead(link, page):
    path, _, anchor = link.partition("#")
    target = page.parent / path if path else page
    return not target.exists() or (bool(anchor) and anchor not in anchors(target))


@pytest.mark.parametrize(
    ("pages", "max_words"),
    [([ROOT / "README.md"], 1_500), (GUIDES, 13_000), (MANUAL, 42_000)],
    ids=["readme", "guides", "manual"],
)
def test_the_pages_stay_within_their_length(pages, max_words):
    """This counts as ``wc -w`` does, with code and the bars of tables."""
    assert sum(len(page.read_text("utf-8").split()) for page in pages) <= max_words


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: page.name)
def test_a_guide_needs_no_internal_term(page):
    assert re.findall(r"(?i)\b(?:trial|tail|base|gateway|relay)s?\b", page.read_text("utf-8")) == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_no_link_of_a_page_is_dead(page):
    links = re.findall(r"\]\((?!https?:)([^)\s]+)\)", prose(page))
    assert [link for link in links if is_dead(link, page)] == []


def test_every_page_that_an_error_or_a_comment_names_exists():
    folders = "rayrdma", "actors", "clusters", "examples", "benchmarks"
    files = (file for folder in folders for file in (ROOT / folder).rglob("*") if file.suffix in (".py", ".yaml"))
    links = {link for file in files for link in re.findall(r"docs/[\w/-]+\.md\b(?:#[\w-]+)?", file.read_text("utf-8"))}
    assert "docs/reference/rdma.md" in links
    assert [link for link in links if is_dead(link, ROOT / "README.md")] == []
