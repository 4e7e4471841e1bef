"""docs/architecture.md names only files that exist, and its map lists every module that it promises."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")
MAPPED = "actors/objects", "rayrdma/replication", "rayrdma/storage"
BASES = "", "actors/objects", "rayrdma/replication", "rayrdma"
"""The directories that a path on the page may be relative to."""


def named_paths() -> set[str]:
    """Return the paths on the page. A bare file name belongs to the directory in its section's heading."""
    paths = set()
    for section in re.split(r"(?m)^#+ ", PAGE):
        directory = heading[1] if (heading := re.match(r"`([\w/]+/)`", section)) else ""
        for path in re.findall(r"`([\w/]+(?:/|\.py|\.txt))`", section):
            paths.add(path if "/" in path else directory + path)
    return paths


def test_every_named_path_exists() -> None:
    assert {path for path in named_paths() if not any((ROOT / base / path).exists() for base in BASES)} == set()


def test_the_map_lists_every_module() -> None:
    files = [file for package in MAPPED for file in (ROOT / package).rglob("*.py") if file.name != "__init__.py"]
    assert files
    assert {file.relative_to(ROOT).as_posix() for file in files} - named_paths() == set()


def test_the_map_lists_every_other_package() -> None:
    packages = [file.parent for parent in ("rayrdma", "actors") for file in (ROOT / parent).glob("*/__init__.py")]
    names = {f"{package.relative_to(ROOT).as_posix()}/" for package in packages if not package.is_symlink()}
    assert names - named_paths() == set()
