"""The unnamed actors that a stored actor's constructor creates. They are stored too, and deleted with their parent.

Nobody else knows their generated names, so a file in the parent's directory lists them. It is outside the epochs and
the backups, because a copy of the parent under another name must not delete the children of the original.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence

import msgspec

from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR
from rayrdma.framework.storage.files import open_storage_files
from rayrdma.framework.storage.operations import Delete, Get, Put
from rayrdma.framework.storage.paths import actor_path_of, existing_sibling_paths, storage_path_of
from rayrdma.model.regions import ENCODE

CHILD_NAME_PREFIX = "rayrdma.child."
CHILD_NAME_BYTES = 8
"""The random bytes in a child's name. It must differ from all names in the storage."""


def new_child_name(class_name: str) -> str:
    """Return a name for an unnamed child."""
    return f"{CHILD_NAME_PREFIX}{class_name}-{secrets.token_hex(CHILD_NAME_BYTES)}"


def is_child_name(name: str) -> bool:
    """Return whether a full name comes from `new_child_name`."""
    return name.rpartition(NAMESPACE_SEPARATOR)[2].startswith(CHILD_NAME_PREFIX)


def store_children(parent: Receiver, children: Sequence[Receiver]) -> None:
    """Store the list of an actor's children. An empty list deletes the file."""
    files = open_storage_files(actor_path_of(parent.storage_path, parent.name))
    files.execute(Put(_file_name(parent), ENCODE(children)) if children else Delete(_file_name(parent)))


def read_children(parent: Receiver) -> list[Receiver]:
    """Return what `store_children` has stored. A damaged file counts as empty, which only leaves the children."""
    pieces = open_storage_files(actor_path_of(parent.storage_path, parent.name)).execute(Get(_file_name(parent)))
    return msgspec.msgpack.decode(pieces[0], type=list[Receiver]) if pieces and pieces[0] else []


def possible_parents(place: str, actors: Mapping[str, str]) -> list[Receiver]:
    """Return those of some actors that may have children, at the cost of a single listing.

    Args:
        place: the path of any actor or pool in their storage path.
        actors: their full names, by actor id.
    """
    with_files, path = existing_sibling_paths(place, actors.values()), storage_path_of(place)
    return [Receiver(name, actor_id, path) for actor_id, name in actors.items() if name in with_files]


def _file_name(parent: Receiver) -> str:
    return f"children-{parent.origin}"
