"""docs/maintainers/architecture.md names only paths that exist, and its map lists every package."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs/maintainers/architecture.md").read_text(encoding="utf-8")
NAMED = set(re.findall(r"`([\w/]+(?:/|\.py|\.txt))`", PAGE))
BASES = "", "actors/replicated", "rayrdma/replication", "rayrdma", "rayrdma/laboratory"
"""The directories that a path on the page may be relative to."""


def resolve(path: str) -> Path | None:
    return next((ROOT / base / path for base in BASES if (ROOT / base / path).exists()), None)


def test_every_named_path_exists() -> None:
    assert {path for path in NAMED if resolve(path) is None} == set()


def test_the_map_lists_every_package() -> None:
    parents = "rayrdma", "rayrdma/laboratory", "rayrdma/replication", "actors", "actors/replicated"
    packages = {file.parent for parent in parents for file in (ROOT / parent).glob("*/__init__.py")}
    assert {package for package in packages if not package.is_symlink()} - {*map(resolve, NAMED)} == set()
