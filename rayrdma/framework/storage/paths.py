"""Maps actor names to directories below a ``storage_path``, which is a directory or the URI of a bucket.

An *actor path* is the path or URI of one actor's directory. The directory's name is the actor's name, reduced to
letters, digits and hyphens, followed by a checksum of the exact name.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from difflib import get_close_matches
from hashlib import blake2b
from pathlib import Path

from rayrdma.framework.storage.bucket import take_credentials
from rayrdma.framework.storage.credentials import check_no_credentials, split_credentials
from rayrdma.framework.storage.files import local_path, open_storage_files
from rayrdma.framework.storage.operations import Epochs
from rayrdma.model.errors import EnvironmentProblem, UsageError

_ACTOR_DIRECTORY = re.compile(r"[A-Za-z0-9-]*-[0-9a-f]{12}")
MAX_DIRECTORY_NAME_CHARS = 80
"""The number of characters of an actor's name that appear in the name of its directory."""


def normalize_storage_path(storage_path: str | Path) -> str:
    """Return a storage path in a form that means the same in all processes of this node.

    A directory becomes absolute. A URI is returned without its credentials, which this process keeps in memory.

    Raises:
        UsageError: the path is malformed, or it or one of its parents is a file.
    """
    path = str(storage_path)
    if not path or "://" in path:
        check_no_credentials(path := take_credentials(path))
        return path
    if re.match(r"\w+:/", path):  # a URI that lost a slash would silently become a local directory
        uri = path.replace(":/", "://", 1)
        shown = "the storage path" if "@" in uri else display_path(uri).replace("://", ":/", 1)
        raise UsageError(f"{shown} lacks a slash after the colon; pass a URI as a str with ://, not as a pathlib.Path")
    check_no_credentials(path)
    try:
        folder = Path(path).expanduser().absolute()
    except RuntimeError as error:
        raise UsageError(f"{path} starts with an unknown home directory; use an absolute path") from error
    for each in (folder, *folder.parents):
        if os.path.exists(each) and not os.path.isdir(each):
            raise UsageError(f"{each} is a file; set storage_path to a directory, or a URI such as s3://bucket/folder")
    return str(folder)


def actor_path_of(storage_path: str | Path, name: str) -> str:
    """Return the path of an actor's directory. Names that differ only in case get different paths on any disk."""
    return _join_storage_path(storage_path, _directory_name(name))


def sibling_actor_path(actor_path: str, name: str) -> str:
    """Return the path of the actor ``name``, in the same storage path as the actor at ``actor_path``.

    This function does no I/O, so replicated methods may call it.
    """
    path, mark, options = actor_path.partition("?") if "://" in actor_path else (actor_path, "", "")
    return f"{path.rpartition('/')[0]}/{_directory_name(name)}{mark}{options}"


def existing_sibling_paths(actor_path: str, names: Iterable[str]) -> dict[str, str]:
    """Return the `sibling_actor_path` of each name that has a directory, at the cost of a single listing."""
    directories = {*(open_storage_files(storage_path_of(actor_path)).list_entries() or ())}
    return {name: sibling_actor_path(actor_path, name) for name in names if _directory_name(name) in directories}


def _directory_name(name: str) -> str:
    checksum = blake2b(name.encode(), digest_size=6).hexdigest()
    return f"{re.sub(r'[^A-Za-z0-9]', '-', name[:MAX_DIRECTORY_NAME_CHARS])}-{checksum}"


def storage_path_of(actor_path: str) -> str:
    """Return the storage path that contains an actor's directory. This is the inverse of `actor_path_of`."""
    path, mark, options = actor_path.partition("?") if "://" in actor_path else (actor_path, "", "")
    return f"{path.rpartition('/')[0] or '/'}{mark}{options}"


def list_actor_paths(storage_path: str | Path) -> list[str]:
    """Return the path of every actor in a storage path, including directories that have been renamed.

    Raises:
        UsageError: the storage path does not exist.
    """
    if (names := open_storage_files(normalize_storage_path(storage_path)).list_entries()) is None:
        raise UsageError(f"the storage path {display_path(normalize_storage_path(storage_path))} does not exist")
    actor_paths = {name: _join_storage_path(storage_path, name) for name in sorted(names)}
    return [
        actor_path
        for name, actor_path in actor_paths.items()
        if _ACTOR_DIRECTORY.fullmatch(name) or _has_epochs(actor_path)
    ]


def _has_epochs(actor_path: str) -> bool:
    with suppress(EnvironmentProblem):  # the entry is a file, or this user cannot read it
        return bool(open_storage_files(actor_path).execute(Epochs()))
    return False


def similar_actor_paths(actor_path: str) -> list[str]:
    """Return the paths of stored actors whose names resemble that of the actor at this path, best match first."""
    path, mark, options = actor_path.partition("?") if "://" in actor_path else (actor_path, "", "")
    root, _, own = path.rpartition("/")
    names = {
        _without_checksum(other): other
        for other in open_storage_files(f"{root}{mark}{options}").list_entries() or ()
        if other != own
    }
    return [f"{root}/{names[name]}{mark}{options}" for name in get_close_matches(_without_checksum(own), names)]


def _without_checksum(directory: str) -> str:
    """Return the name of an actor's directory without its checksum suffix."""
    return directory.rpartition("-")[0]


def _join_storage_path(storage_path: str | Path, directory: str) -> str:
    root, mark, options = normalize_storage_path(storage_path), "", ""
    if "://" in root:  # a URI may end with options, such as ?region=..., which must stay at the end
        root, mark, options = root.partition("?")
    return f"{root.rstrip('/')}/{directory}{mark}{options}"


def is_bucket(path: str) -> bool:
    """Return whether a path names a bucket, rather than a directory or the ``file://`` URI of one."""
    return local_path(path) is None


def display_path(path: str) -> str:
    """Return a path for display: a URI loses its user name, credentials and options, and a directory is unchanged."""
    return re.sub(r"(?<=://)[^/@]*@|\?.*", "", split_credentials(path)[0]) if "://" in path else path
