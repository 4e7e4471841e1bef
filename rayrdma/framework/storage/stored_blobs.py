"""Writes, reads and deletes the blobs of an epoch (rule K12 in `rayrdma.framework.storage.journal`).

Writers reuse blobs while a leader, even a deposed one, deletes others, and no lock orders the two. The *horizon* is the
slot of the second newest snapshot. No restore needs anything before it (K5), and it never decreases.

* A collector finds the horizon, and *then* lists the ``.names`` files. It deletes a blob only if that was written
  before the horizon, and no such file from the horizon on has its id.
* A writer puts its ``.names`` file, and *then* finds the horizon. It reuses a blob only if that was written from the
  horizon on, or if the newest snapshot names it. Otherwise it writes a new file, whose name has its own slot.

So a collector has either seen the writer's names, or has a horizon that protects what the writer reuses.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Sequence
from random import Random

from rayrdma.framework.storage.file_names import (
    BLOB_FILE,
    NAMES_FILE,
    SNAPSHOT_FILE,
    STREAM_FILE,
    files_by_slot,
    without_superseded,
)
from rayrdma.framework.storage.operations import Concurrently, Get, List, Put, Read, Steps, Sync, delete_all
from rayrdma.transports.blobs.blob import Blob, has_id, id_of
from rayrdma.transports.blobs.bundle import blob_ids_in, blobs_of, is_bundle, lacks_blobs, with_blobs

RETAINED_SNAPSHOTS = 2
"""The snapshots that an epoch retains besides its first: the newest, and a fallback in case that is damaged."""
BLOBS_PER_READ = 256
"""How many blobs are read in one operation, which a bucket does concurrently."""

VERIFIED_PER_SNAPSHOT = 8
"""How many of the blobs that a snapshot reuses it reads back. Otherwise a damaged one would never be replaced."""


def horizon_of(names: Sequence[str]) -> int:
    """Return the horizon, given the names of an epoch's files."""
    slots = [*files_by_slot(SNAPSHOT_FILE, without_superseded(names)).values()]
    return min(slots[-RETAINED_SNAPSHOTS:], default=0)


def write_blobs(epoch: int, slot: int, values: Iterable[bytes], is_snapshot: bool = False) -> Steps[int]:
    """Make the blobs of the snapshot or batches that end with a slot durable. Return how many bytes were new."""
    blobs = blobs_of(values)
    if not blobs:
        return 0
    reusable: set[str] = set()
    # Batches that reuse nothing are spared the syncs of their names, because the slot of a new file protects it.
    if is_snapshot or _files_with((yield List(epoch)), blobs):
        ids = " ".join(blobs).encode()
        yield Put(f"{epoch:08}/{slot:020}-{id_of(ids)}.names", ids)
        reusable = yield from _reusable_ids((yield List(epoch)), blobs)
    if is_snapshot:
        reusable -= yield from _damaged_in_sample(epoch, slot, reusable)
    if reusable:
        yield Sync(epoch)  # their writers may not have synced the directory yet (K7)
    new = [blob for blob in blobs.values() if blob.id not in reusable]
    yield Concurrently(tuple(Put(f"{epoch:08}/{slot:020}-{blob.id}.blob", blob.content) for blob in new))
    return sum(len(blob.content) for blob in new)


def _files_with(names: Iterable[str], ids: Container[str]) -> list[re.Match[str]]:
    return [match for match in map(BLOB_FILE.fullmatch, names) if match and match[2] in ids]


def _damaged_in_sample(epoch: int, slot: int, ids: set[str]) -> Steps[set[str]]:
    sample = Random(slot).sample(sorted(ids), min(len(ids), VERIFIED_PER_SNAPSHOT))
    return (yield from BlobReader(epoch).read({*sample}))


def _reusable_ids(names: Sequence[str], wanted: Container[str]) -> Steps[set[str]]:
    horizon = horizon_of(names)
    files = _files_with(names, wanted)
    recent = {match[2] for match in files if int(match[1]) >= horizon}
    older = {match[2] for match in files} - recent
    if not older:
        return recent
    newest = yield Get(max(files_by_slot(SNAPSHOT_FILE, names)))
    return recent | older.intersection(blob_ids_in(newest[0]) if newest and is_bundle(newest[0]) else ())


def delete_unnamed_blobs(epoch: int, horizon: int, keeps_history: bool) -> Steps[None]:
    """Delete the blobs that no retained snapshot or batch names. The caller must have synced the epoch's snapshots."""
    names = yield List(epoch)
    # The first snapshot stays for the whole epoch, without the batches after it.
    first, *later = files_by_slot(SNAPSHOT_FILE, names).values() or [0]
    if keeps_history:
        horizon = min([horizon, *later, *files_by_slot(STREAM_FILE, names).values()])
    lists = files_by_slot(NAMES_FILE, names)
    obsolete = [name for name, slot in lists.items() if first < slot < horizon]
    named: set[str] = set()
    for pieces in (yield Read(tuple(name for name, slot in lists.items() if not first < slot < horizon))):
        if not pieces:  # the file is damaged, or another collector is ahead, so any blob may be needed
            return
        named.update(pieces[0].decode().split())
    blobs = filter(None, map(BLOB_FILE.fullmatch, names))
    yield from delete_all(match[0] for match in blobs if int(match[1]) < horizon and match[2] not in named)
    yield from delete_all(obsolete)


class BlobReader:
    """Reads the blobs of an epoch, each at most once.

    Attributes:
        problem: which blob was the last that could not be read, and why; empty if all could.
    """

    def __init__(self, epoch: int) -> None:
        self._epoch = epoch
        self._blobs: dict[str, Blob] = {}
        self.problem = ""

    def attach(self, values: Sequence[bytes]) -> Steps[list[bytes | None]]:
        """Return stored snapshots or batches together with their blobs, or None for one whose blobs are not intact."""
        yield from self.read({each for value in filter(lacks_blobs, values) for each in blob_ids_in(value)})
        return [with_blobs(value, self._blobs.get) for value in values]

    def read(self, ids: set[str]) -> Steps[set[str]]:
        """Read some blobs, and return the ids of those that are missing or damaged."""
        wanted = ids - self._blobs.keys()
        names = (yield List(self._epoch)) if wanted else ()
        files = _files_with(sorted(names), wanted)
        for start in range(0, len(files), BLOBS_PER_READ):
            group = files[start : start + BLOBS_PER_READ]
            for match, pieces in zip(group, (yield Read(tuple(match[0] for match in group))), strict=True):
                if pieces and has_id(pieces[0], match[2]):
                    self._blobs[match[2]] = Blob(match[2], pieces[0])
        if unread := min(wanted - self._blobs.keys(), default=""):
            damaged = (f"the blob {match[0]} is damaged" for match in files if match[2] == unread)
            self.problem = next(damaged, f"the blob {unread} of epoch {self._epoch} is missing")
        return wanted - self._blobs.keys()
