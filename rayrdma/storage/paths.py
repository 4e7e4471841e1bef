"""Where the files of each object lie below a ``storage_path``, which is a folder or the URI of a bucket."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from difflib import get_close_matches
from hashlib import blake2b
from pathlib import Path

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.storage.bucket import take_credentials
from rayrdma.storage.credentials import check_no_credentials, split_credentials
from rayrdma.storage.files import files_in, local_path
from rayrdma.storage.operations import Epochs

_PLACE = re.compile(r"[A-Za-z0-9-]*-[0-9a-f]{12}")
LONGEST_NAME = 80
"""Letters of an object's name that are in that of its folder."""


def absolute(storage_path: str | Path) -> str:
    """Return a path that means the same in all processes of this node. A URI's credentials move to the keyring.

    Raises:
        UsageError: a file is there, or it is no path.
    """
    path = str(storage_path)
    if not path or "://" in path:
        check_no_credentials(path := take_credentials(path))
        return path
    if re.match(r"\w+:/", path):  # it would be a folder of this machine, and its user believes that it is a bucket
        uri = path.replace(":/", "://", 1)
        shown = "the storage path" if "@" in uri else without_keys(uri).replace("://", ":/", 1)
        raise UsageError(f"{shown} lacks a slash after the colon, as a URI does that went through Path; give a str")
    check_no_credentials(path)
    try:
        folder = Path(path).expanduser().absolute()
    except RuntimeError as error:
        raise UsageError(f"{path} begins with a home folder that is not known here; give the whole path") from error
    for each in (folder, *folder.parents):
        if os.path.exists(each) and not os.path.isdir(each):
            raise UsageError(f"{each} is a file; a storage_path is a folder, or a bucket as in s3://bucket/folder")
    return str(folder)


def place_of(storage_path: str | Path, name: str) -> str:
    """Where an object's files lie. Names that differ only in case have different places on any disk."""
    return _below(storage_path, _folder_of(name))


def beside(place: str, name: str) -> str:
    """The same in the storage of another object's place. This looks at no disk, so replicated methods may ask."""
    path, mark, options = place.partition("?") if "://" in place else (place, "", "")
    return f"{path.rpartition('/')[0]}/{_folder_of(name)}{mark}{options}"


def _folder_of(name: str) -> str:
    checksum = blake2b(name.encode(), digest_size=6).hexdigest()
    return f"{re.sub(r'[^A-Za-z0-9]', '-', name[:LONGEST_NAME])}-{checksum}"


def storage_path_of(place: str) -> str:
    """What `place_of` was given."""
    path, mark, options = place.partition("?") if "://" in place else (place, "", "")
    return f"{path.rpartition('/')[0] or '/'}{mark}{options}"


def places_in(storage_path: str | Path) -> list[str]:
    """Where objects lie that are stored there, also those whose folders have got other names.

    Raises:
        UsageError: there is no such folder.
    """
    if (names := files_in(absolute(storage_path)).names()) is None:
        raise UsageError(f"there is no folder {without_keys(absolute(storage_path))}")
    places = {name: _below(storage_path, name) for name in sorted(names)}
    return [place for name, place in places.items() if _PLACE.fullmatch(name) or _has_epochs(place)]


def _has_epochs(place: str) -> bool:
    with suppress(EnvironmentProblem):  # it is a file, or not for us to read
        return bool(files_in(place).carry_out(Epochs()))
    return False


def similar_places(place: str) -> list[str]:
    """Where objects lie whose names are much like that of the object at ``place``, the most similar one first."""
    path, mark, options = place.partition("?") if "://" in place else (place, "", "")
    root, _, own = path.rpartition("/")
    names = {_name_in(other): other for other in files_in(f"{root}{mark}{options}").names() or () if other != own}
    return [f"{root}/{names[name]}{mark}{options}" for name in get_close_matches(_name_in(own), names)]


def _name_in(place: str) -> str:
    """Of the object, without the checksum."""
    return place.rpartition("-")[0]


def _below(storage_path: str | Path, place: str) -> str:
    root, mark, options = absolute(storage_path), "", ""
    if "://" in root:  # which may end with options, as ?region=...
        root, mark, options = root.partition("?")
    return f"{root.rstrip('/')}/{place}{mark}{options}"


def is_bucket(place: str) -> bool:
    """Return whether a path names an object store, rather than a folder or the ``file://`` URI of one."""
    return local_path(place) is None


def without_keys(place: str) -> str:
    """Return a path for people to read: a URI without its user, credentials and options."""
    return re.sub(r"(?<=://)[^/@]*@|\?.*", "", split_credentials(place)[0]) if "://" in place else place
