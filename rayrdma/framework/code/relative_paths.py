"""Finds the relative paths in a release that would lead to an older one's files after an upgrade.

A process keeps the working directory of its job, and compiled code opens files unseen, so this reads the source.
"""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from rayrdma.framework.code.data_files import LOCATORS, named_files, path_parts
from rayrdma.framework.code.shipped_modules import Source, file_checksum, import_root

_JOINING_METHODS = "joinpath", "with_name", "glob", "rglob"
_PATH_CALLS = "Path", "PurePath", "join", "abspath", "realpath", "listdir", "scandir", "walk"
_LISTING_CALLS = "listdir", "scandir", "walk", "iterdir", "glob", "iglob", "rglob"
_NAMING_CALLS = "get", "pop", "setdefault", "append", "add", "print", "getLogger", "files", "read_text", "get_data"
"""Common calls whose first argument is a key, a text or a package, even if a directory has that name."""
_PATH_OPTION = re.compile("(dir|directory|folder|path)$")


def stale_relative_path(sources: Mapping[str, Source]) -> str:
    """Return a relative path by which a release would open another file than its own here, or an empty string."""
    has_base = any(word in text for text, *_ in sources.values() for word in LOCATORS)
    for module, (text, file, *_) in sorted(sources.items()):
        root, nodes = Path(import_root(module, file)), [*ast.walk(ast.parse(text))]
        paths = folders = _relative_paths(text, nodes)
        if has_base:  # a bare word may then name a package, or follow a directory that another module has located
            calls = [each for each in nodes if _called_name(each) in _PATH_CALLS]
            folders = [*_literals(_first_arguments(calls, nodes)), *(each for each in paths if "/" in each)]
        for path in (*paths, *_files_below(root, folders, path_parts(text))):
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
            for file in sorted({*named_files(root / path, names), *matches}):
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
    return _last_name(getattr(node, "func", None))


def _last_name(node: ast.AST | None) -> str:
    return getattr(node, "attr", "") or getattr(node, "id", "")


def _first_arguments(calls: list[ast.AST], nodes: list[ast.AST]) -> list[ast.AST]:
    """Return how the first argument of each call begins."""
    firsts = _whole_first_arguments(calls, nodes)
    return [each.values[0] if isinstance(each, ast.JoinedStr) and each.values else each for each in firsts]


def _whole_first_arguments(calls: list[ast.AST], nodes: list[ast.AST]) -> list[ast.AST]:
    """Return the first argument of each call. ``nodes`` has the assignments to those that are variables."""
    firsts = [each.args[0] for each in calls if isinstance(each, ast.Call) and each.args]
    names = {*map(_last_name, firsts)} - {""}
    assignments = [pair for each in nodes for pair in _assignments(each)]
    while more := {_last_name(value) for name, value in assignments if name in names} - names - {""}:
        names |= more
    return [*firsts, *(value for name, value in assignments if name in names)]


def _assignments(node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    """Yield each variable, attribute or parameter to which a node gives a value, with that value."""
    if isinstance(node, ast.Assign):
        yield from ((_last_name(each), node.value) for each in node.targets)
    elif isinstance(node, ast.AnnAssign) and node.value is not None:
        yield _last_name(node.target), node.value
    elif isinstance(node, ast.arguments):
        positional = zip(reversed([*node.posonlyargs, *node.args]), reversed(node.defaults), strict=False)
        defaults = *positional, *zip(node.kwonlyargs, node.kw_defaults, strict=True)
        yield from ((parameter.arg, value) for parameter, value in defaults if value is not None)


def _literals(nodes: list[ast.AST]) -> list[str]:
    values = (each.value for each in nodes if isinstance(each, ast.Constant))
    return sorted({each for each in values if isinstance(each, str) and not each.endswith(".py")})
