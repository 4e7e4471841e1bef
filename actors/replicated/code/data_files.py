"""Finds the data files that shipped modules name, and checks that a job has them. Their contents are never shipped."""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from rayrdma.actors.replicated.code.shipped_modules import Source, file_checksum, import_root, local_root

LOCATORS = "__file__", "__path__", "importlib", "pkgutil"
"""Code that has none of these words does not look for files beside its modules."""
_JOINING_METHODS = "joinpath", "with_name", "glob", "rglob"
_PATH_CALLS = "Path", "PurePath", "join", "abspath", "realpath", "listdir", "scandir", "walk"
_LISTING_CALLS = "listdir", "scandir", "walk", "iterdir", "glob", "iglob", "rglob"
_NAMING_CALLS = "get", "pop", "setdefault", "append", "add", "print", "getLogger", "files", "read_text", "get_data"
"""Common calls whose first argument is a key, a text or a package, even if a directory has that name."""
_PATH_OPTION = re.compile("(dir|directory|folder|path)$")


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
            for path in _named_files(folder, _path_parts(text)):
                if path not in found and (checksum := file_checksum(path)) is not None:
                    found[path] = DataFile(module, file, str(path.relative_to(root)), checksum)
    return tuple(found.values())


@lru_cache(maxsize=1024)
def _path_parts(text: str) -> frozenset[str]:
    values = (node.value for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Constant))
    return frozenset(part for value in values if isinstance(value, str) for part in value.split("/"))


def _named_files(folder: Path, names: frozenset[str]) -> Iterator[Path]:
    with suppress(OSError):  # the folder may be in an archive
        for path in sorted(each for each in folder.iterdir() if each.name in names):
            if path.is_dir():
                yield from _named_files(path, names - {path.name})  # a link may form a cycle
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


def stale_relative_path(sources: Mapping[str, Source]) -> str:
    """Return a relative path by which a release would open another file than its own here, or an empty string."""
    has_base = any(word in text for text, *_ in sources.values() for word in LOCATORS)
    for module, (text, file, *_) in sorted(sources.items()):
        root, nodes = Path(import_root(module, file)), [*ast.walk(ast.parse(text))]
        paths = folders = _relative_paths(text, nodes)
        if has_base:  # a bare word may then name a package, or follow a directory that another module has located
            calls = [each for each in nodes if _called_name(each) in _PATH_CALLS]
            folders = [*_literals(_first_arguments(calls, nodes)), *(each for each in paths if "/" in each)]
        for path in (*paths, *_files_below(root, folders, _path_parts(text))):
            with suppress(OSError, ValueError):  # a string need not be a valid path
                are_two = Path(path).is_file() and (root / path).is_file() and not (root / path).samefile(path)
                if are_two and file_checksum(root / path) != file_checksum(Path(path)):
                    return path
        if path := _stale_in_directory(root, nodes, {each.partition(".")[0] for each in sources}):
            return path
    return ""


def _stale_in_directory(root: Path, nodes: list[ast.AST], packages: set[str]) -> str:
    """Return a stale file in a directory that a call may read as a whole, as `os.listdir` and a model's loader do."""
    calls = [each for each in nodes if _may_take_path(each)]
    is_listing = any(_called_name(each) in _LISTING_CALLS for each in nodes)
    path_calls = [each for each in calls if _called_name(each) in (*_PATH_CALLS, *_LISTING_CALLS)]
    certain = _patterns(_whole_first_arguments(path_calls, nodes))
    options = [each.value for each in nodes if isinstance(each, ast.keyword) and _PATH_OPTION.search(each.arg or "")]
    # An actor or an application often has the name of its package.
    possible = _patterns([*_whole_first_arguments(calls, nodes), *options]) - packages
    for pattern in sorted(certain | possible):
        folder = os.path.dirname(pattern.partition("*")[0]) if "*" in pattern else pattern
        if not (folder.strip("./") and not os.path.isabs(folder) and os.path.isdir(root / folder)):
            continue
        # A search in a directory that this process lacks would find nothing, without an error.
        is_other = not (root / folder).samefile(folder) if os.path.isdir(folder) else is_listing and pattern in certain
        if is_other and (path := _first_difference(root, folder, pattern, is_listing)):
            return path
    return ""


def _patterns(nodes: list[ast.AST]) -> set[str]:
    """Return the strings that some expressions may produce, with ``*`` for what is formatted into them."""
    texts = []
    for node in nodes:
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mod):
            node = node.left
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "format":
            node = node.func.value
        if isinstance(node, ast.JoinedStr):
            texts.append("".join(str(each.value) if isinstance(each, ast.Constant) else "*" for each in node.values))
        texts += _literals([node])
    return {re.sub(r"\{[^{}]*\}|%\d*[sd]", "*", each) for each in texts}


def _first_difference(root: Path, folder: str, pattern: str, is_listing: bool) -> str:
    """Return a matching data file in a folder that is not the same here as below ``root``, or an empty string."""
    # A file that only this process has matters to a listing. Otherwise, it may be the job's own output.
    bases = (root, Path()) if is_listing else (root,)
    files = {each.relative_to(base) for base in bases for each in (base / folder).rglob("*") if each.is_file()}
    start = os.path.normpath(pattern).partition("*")[0]
    data = sorted(each for each in files if each.suffix not in (".py", ".pyc") and str(each).startswith(start))
    return next((str(each) for each in data if file_checksum(root / each) != file_checksum(each)), "")


def _files_below(root: Path, paths: list[str], names: frozenset[str]) -> Iterator[str]:
    """Yield the files below some paths that ``names`` has, if only by their suffix or a pattern for that."""
    for path in paths:
        if path.strip("./") and not os.path.isabs(path) and os.path.isdir(root / path):
            # A word such as "data" may only happen to be a directory's name, so not all of its files count.
            patterns = (f"*{name.lstrip('*')}" for name in names if re.fullmatch(r"\*?\.(?!py$)\w+", name))
            matches = (each for pattern in patterns for each in (root / path).glob(pattern))
            for file in sorted({*_named_files(root / path, names), *matches}):
                yield str(file.relative_to(root))


def _relative_paths(text: str, nodes: list[ast.AST]) -> list[str]:
    """Return the literals that a module may use as paths without joining them to a directory."""
    if any(word in text for word in LOCATORS):  # only the first argument of a call is certain to come first
        calls = [each for each in nodes if getattr(getattr(each, "func", None), "attr", "") not in _JOINING_METHODS]
        nodes = _first_arguments(calls, nodes)
    return _literals(nodes)


def _may_take_path(node: ast.AST) -> bool:
    """Return whether a call's first argument may be a path that starts at the working directory."""
    name = _called_name(node)
    if name in _JOINING_METHODS:  # `glob` is also a function of the module with that name
        return isinstance(node, ast.Call) and ast.unparse(node.func) in ("glob", "glob.glob")
    return name not in _NAMING_CALLS


def _called_name(node: ast.AST) -> str:
    function = getattr(node, "func", None)
    return getattr(function, "attr", "") or getattr(function, "id", "")


def _first_arguments(calls: list[ast.AST], nodes: list[ast.AST]) -> list[ast.AST]:
    """Return how the first argument of each call begins."""
    firsts = _whole_first_arguments(calls, nodes)
    return [each.values[0] if isinstance(each, ast.JoinedStr) and each.values else each for each in firsts]


def _whole_first_arguments(calls: list[ast.AST], nodes: list[ast.AST]) -> list[ast.AST]:
    """Return the first argument of each call. ``nodes`` has the assignments to those that are variables."""
    firsts = [each.args[0] for each in calls if isinstance(each, ast.Call) and each.args]
    names = {each.id for each in firsts if isinstance(each, ast.Name)}
    assignments = (each for each in nodes if isinstance(each, ast.Assign))
    return [*firsts, *(each.value for each in assignments if getattr(each.targets[0], "id", "") in names)]


def _literals(nodes: list[ast.AST]) -> list[str]:
    values = (each.value for each in nodes if isinstance(each, ast.Constant))
    return sorted({each for each in values if isinstance(each, str) and not each.endswith(".py")})


def are_replaced(old: Iterable[DataFile], new: Iterable[DataFile]) -> bool:
    """Return whether a release has another version of a file. One that was edited in place needs no upgrade."""
    before = {each.path: each for each in old}
    pairs = ((before[each.path], each) for each in new if each.path in before)
    return any(a.checksum != b.checksum and a.module_file != b.module_file for a, b in pairs)
