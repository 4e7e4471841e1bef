"""Gives a replica a view of its job's directory that lacks the data files which an upgrade has replaced.

`outdated_files` sees only what Python opens. So on a node that has only the older copies, ``__file__`` leads into a
tree of links, in which an unreadable file takes the place of each. Other processes still need the originals.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable
from pathlib import Path
from tempfile import mkdtemp
from typing import NamedTuple

from rayrdma.framework.code.data_files import DataFile, find_outdated
from rayrdma.framework.code.shipped_modules import VIEW_PREFIX, import_root
from rayrdma.framework.outside.context import outside_method
from rayrdma.system.process.sweeper import create_swept_directory

PLACEHOLDER = "this node's copy predates an upgrade; restart the actor from the new release\n"
"""What the superuser, whom no mode stops, reads instead of such a file."""


class MaskedFiles(NamedTuple):
    """The outdated files of one version of a class.

    Attributes:
        roots: the view of each directory that has some.
        paths: their real paths, in those directories and in the views.
    """

    roots: dict[str, str]
    paths: list[str]


def mask_outdated(files: Iterable[DataFile]) -> MaskedFiles:
    """Create a view of each directory from which this process would read a replaced content."""
    by_root: dict[str, list[DataFile]] = {}
    for each, _ in find_outdated(files):
        by_root.setdefault(str(each.local_root), []).append(each)
    masked = MaskedFiles({}, [])
    for root, outdated in by_root.items():
        view = masked.roots[root] = outside_method(_new_view)
        hidden = {Path(root, each.path) for each in outdated}
        modules = {
            Path(root + each.module_file.removeprefix(import_root(each.module, each.module_file))) for each in outdated
        }
        _mirror(Path(root), Path(view), hidden, {folder for each in hidden | modules for folder in each.parents})
        masked.paths.extend(str(Path(top, each.path).resolve()) for top in (root, view) for each in outdated)
    return masked


def _new_view() -> str:
    """Return an empty directory that is removed when this process exits, even if it is killed."""
    directory = Path(mkdtemp(prefix=VIEW_PREFIX))
    directory.rmdir()  # only its name was needed
    create_swept_directory(directory, os.getpid())
    return mkdtemp(dir=directory)  # the directory itself has the sweeper's file


def _mirror(folder: Path, view: Path, hidden: Collection[Path], opened: Collection[Path]) -> None:
    """Fill a directory with links to another's entries. Those that are ``opened`` become directories of their own."""
    for entry in folder.iterdir():
        target = view / entry.name
        if entry in hidden:
            target.write_text(PLACEHOLDER)
            target.chmod(0)
        elif entry in opened:
            target.mkdir()
            _mirror(entry, target, hidden, opened)
        elif entry.suffix == ".py" and entry.is_file():  # ``Path(__file__).resolve()`` would follow a link
            target.write_bytes(entry.read_bytes())
        else:
            target.symlink_to(entry)
