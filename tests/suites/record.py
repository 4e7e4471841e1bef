"""The committed record of passed suites: for each one, the digest of its inputs and the duration of the run."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from pathlib import Path

from tests.suites.definitions import Suite, is_within

RECORD = ".ci/passed.json"
BUILT_SUFFIXES = (".pyc", ".so")


def input_files(suite: Suite, root: Path) -> list[str]:
    """Return the sorted paths of a suite's input files, relative to the checkout."""
    files = {file for path in suite.inputs for file in _source_files(root / path)}
    paths = (file.relative_to(root).as_posix() for file in files)
    return sorted(path for path in paths if not is_within(path, suite.ignored))


def _source_files(path: Path) -> Iterable[Path]:
    if not path.is_dir():
        return [path] if path.exists() else []
    # The links in rayrdma/ lead to actors/ and clusters/, which are inputs under their own names.
    entries = (entry for entry in path.iterdir() if not entry.is_symlink() and not _is_generated(entry))
    return [file for entry in entries for file in _source_files(entry)]


def _is_generated(path: Path) -> bool:
    return path.name.startswith((".", "__pycache__")) or path.suffix in BUILT_SUFFIXES


def compute_digest(suite: Suite, root: Path) -> str:
    """Return a digest of the names and contents of a suite's input files."""
    digest = hashlib.sha256()
    for path in input_files(suite, root):
        digest.update(path.encode() + b"\0" + hashlib.sha256((root / path).read_bytes()).digest())
    return digest.hexdigest()[:32]


def read(root: Path) -> dict[str, dict]:
    """Return the entries by suite. A missing or damaged record, for example after a merge, has none."""
    try:
        return json.loads((root / RECORD).read_text())
    except (FileNotFoundError, ValueError):
        return {}


def has_passed(suite: Suite, root: Path) -> bool:
    """Return whether the suite has passed with its present inputs."""
    return read(root).get(suite.name, {}).get("inputs") == compute_digest(suite, root)


def write(suite: Suite, root: Path, *, digest: str, seconds: float) -> None:
    """Record that the suite has passed with the inputs that have this digest."""
    _save(read(root) | {suite.name: {"inputs": digest, "seconds": round(seconds)}}, root)


def withdraw(suite: Suite, root: Path) -> None:
    """Remove the suite's entry."""
    _save({name: entry for name, entry in read(root).items() if name != suite.name}, root)


def _save(entries: dict[str, dict], root: Path) -> None:
    (root / RECORD).write_text(json.dumps(entries, indent=2, sort_keys=True) + "\n")
