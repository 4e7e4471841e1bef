"""docs/maintainers/architecture.md names only paths that exist."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs/maintainers/architecture.md").read_text(encoding="utf-8")
NAMED = set(re.findall(r"`([\w/]+(?:/|\.py|\.txt))`", PAGE))
BASES = "", "rayrdma/framework", "rayrdma/framework/core", "rayrdma", "rayrdma/laboratory"
"""The directories that a path on the page may be relative to."""


def resolve(path: str) -> Path | None:
    return next((ROOT / base / path for base in BASES if (ROOT / base / path).exists()), None)


def test_every_named_path_exists() -> None:
    assert {path for path in NAMED if resolve(path) is None} == set()


def test_every_package_says_what_it_is_for() -> None:
    files = (file for folder in ("rayrdma", "actors", "clusters") for file in (ROOT / folder).rglob("__init__.py"))
    assert [file for file in files if not file.read_text(encoding="utf-8").startswith('"""')] == []
