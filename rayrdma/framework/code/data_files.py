"""Finds the data files that shipped modules name, and checks that a job has them. Their contents are never shipped."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from rayrdma.framework.code.shipped_modules import Source, file_checksum, import_root, local_root

LOCATORS = "__file__", "__path__", "importlib", "pkgutil"
"""Code that has none of these words does not look for files beside its modules."""


class DataFile(NamedTuple):
    """A file whose name is in the source of ``module``. Its ``path`` is relative to that module's `import_root`.

    Attributes:
        replaced: its other checksums in the actor's earlier versions.
    """

    module: str
    module_file: str
    path: str
    checksum: int
    replaced: tuple[int, ...] = ()

    @property
    def local_root(self) -> str | None:
        """The directory below which this process looks for the file; None if it lacks the module's package."""
        return local_root(self.module, self.module_file)


def find_data_files(sources: Mapping[str, Source]) -> tuple[DataFile, ...]:
    """Return the files that string literals name, starting from each module's directory and those of its parents."""
    if not any(word in text for text, *_ in sources.values() for word in LOCATORS):
        return ()
    found: dict[Path, DataFile] = {}
    for module, (text, file, *_) in sorted(sources.items()):
        root = Path(import_root(module, file))
        for folder in (each for each in Path(file).parents if each.is_relative_to(root)):
            for path in named_files(folder, path_parts(text)):
                if path not in found and (checksum := file_checksum(path)) is not None:
                    found[path] = DataFile(module, file, str(path.relative_to(root)), checksum)
    return tuple(found.values())


@lru_cache(maxsize=1024)
def path_parts(text: str) -> frozenset[str]:
    """Return the string literals of a source, split at each slash."""
    values = (node.value for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Constant))
    return frozenset(part for value in values if isinstance(value, str) for part in value.split("/"))


def named_files(folder: Path, names: frozenset[str]) -> Iterator[Path]:
    """Yield the data files below a folder whose paths consist only of some names."""
    with suppress(OSError):  # the folder may be in an archive
        for path in sorted(each for each in folder.iterdir() if each.name in names):
            if path.is_dir():
                yield from named_files(path, names - {path.name})  # a link may form a cycle
            elif path.is_file() and path.suffix != ".py":
                yield path


def with_history(old: Iterable[DataFile], new: Iterable[DataFile]) -> Iterator[DataFile]:
    """Yield the files of a new release, each with the contents that this upgrade and earlier ones have replaced."""
    before = {each.path: {each.checksum, *each.replaced} for each in old}
    for each in new:
        yield each._replace(replaced=tuple(sorted(before.get(each.path, set()) - {each.checksum})))


def accepting(present: Iterable[DataFile], earlier: Iterable[DataFile]) -> Iterator[DataFile]:
    """Yield the files of an earlier release, for which the present release's contents no longer count as replaced."""
    checksums = {each.path: each.checksum for each in present}
    for each in earlier:
        yield each._replace(replaced=tuple(old for old in each.replaced if old != checksums.get(each.path)))


def first_outdated(files: Iterable[DataFile]) -> str:
    """Return the path of a file of which this process would read a replaced content, or an empty string."""
    return next((each.path for each, _ in find_outdated(files)), "")


def find_outdated(files: Iterable[DataFile]) -> Iterator[tuple[DataFile, Path]]:
    """Yield each file of which this process would read a replaced content, with the path of that copy."""
    for each in files:
        root = each.local_root if each.replaced else None
        # In the release's own directory, an older content is an edit that the user has made since.
        if root is None or root == import_root(each.module, each.module_file):
            continue
        if file_checksum(path := Path(root, each.path)) in each.replaced:
            yield each, path


def first_unreachable(files: Iterable[DataFile]) -> str:
    """Return the path of a file whose whole package this process lacks, or an empty string.

    A single missing file does not count: Ray leaves out what Git ignores, so no job could supply it.
    """
    return next((each.path for each in files if each.local_root is None), "")


def upgrade_problem(old: Iterable[DataFile], new: Iterable[DataFile]) -> str:
    """Return why this node lacks a file that an upgrade adds or changes, or an empty string if it has them all."""
    unchanged = {(each.path, each.checksum) for each in old}
    for each in new:
        root = each.local_root
        if (each.path, each.checksum) in unchanged or root == import_root(each.module, each.module_file):
            continue
        if root is None or file_checksum(Path(root, each.path)) != each.checksum:
            return (
                f"a node lacks this release's {each.path}; put the release in the same directory on all nodes, as "
                "`ray job submit --working-dir` does"
            )
    return ""


def are_replaced(old: Iterable[DataFile], new: Iterable[DataFile]) -> bool:
    """Return whether a release has another version of a file. One that was edited in place needs no upgrade."""
    before = {each.path: each for each in old}
    pairs = ((before[each.path], each) for each in new if each.path in before)
    return any(a.checksum != b.checksum and a.module_file != b.module_file for a, b in pairs)
