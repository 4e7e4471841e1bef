"""The names of the journal's files, and what can be concluded from a listing alone.

An *epoch* is a period in which one cluster owns the actor. Each has a directory with an eight-digit number, which holds
the files below. SLOT is a position in the log, with twenty digits, and NONCE identifies the writer::

    claim-NONCE           a cluster's claim of the epoch
    claim-end             the *stop marker*: earlier epochs are void; holds the id of the actor that was stopped, if any
    provisional           the actor is still in its pool, so readers ignore this epoch
    hold-TIME             a *hold*: until that time, this epoch is not deleted, even if the actor is stopped
    stopped-TIME          when the actor was stopped, in an epoch that a hold has retained
    alive-NONCE           one leader's heartbeat
    SLOT.snapshot         the state after that slot
    SLOT-NONCE.batches    a *stream*, to which one leader appends batches of calls, starting at that slot
    SLOT-ID.blob          a blob, which was written for the snapshot or the batches that end with that slot
    SLOT-HASH.names       the ids of all blobs that such a snapshot or such batches name
    FILE.past-TIME        marks FILE as superseded at that time, and retained only for point-in-time restores
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence

SNAPSHOT_FILE = re.compile(r"\d{8}/(\d{20})\.snapshot")
CLAIM_FILE = re.compile(r"\d{8}/claim-\w+")
PAST_MARKER_FILE = re.compile(r"(.+)\.past-(\d+)")
HEARTBEAT_FILE = re.compile(r"\d{8}/alive-\w+")
HOLD_FILE = re.compile(r"\d{8}/hold-(\d+)")
STOP_TIME_FILE = re.compile(r"\d{8}/stopped-([\d.]+)")
STREAM_FILE = re.compile(r"\d{8}/(\d{20})-(\w+)\.batches")
BLOB_FILE = re.compile(r"\d{8}/(\d{20})-([0-9a-f]{64}|[0-9a-f]{32})\.blob")
NAMES_FILE = re.compile(r"\d{8}/(\d{20})-\w+\.names")


def snapshot_name(epoch: int, slot: int) -> str:
    """Return the file name of an epoch's snapshot of the state after a slot."""
    return f"{epoch:08}/{slot:020}.snapshot"


def claim_name(epoch: int, nonce: str) -> str:
    """Return the name of the file with which a cluster claims an epoch. ``nonce`` is unique to the claimant."""
    return f"{epoch:08}/claim-{nonce}"


def stop_marker_name(epoch: int) -> str:
    """Return the name of the special claim that records that the actor was stopped before this epoch."""
    return f"{epoch:08}/claim-end"


def provisional_marker_name(epoch: int) -> str:
    """Return the name of the file that makes readers treat an epoch as if it had not started."""
    return f"{epoch:08}/provisional"


def files_by_slot(pattern: re.Pattern[str], names: Iterable[str]) -> dict[str, int]:
    """Map each name that matches a pattern such as `SNAPSHOT_FILE` to the slot in it, in ascending order of slots."""
    found = {name: int(match[1]) for name in names if (match := pattern.fullmatch(name))}
    return dict(sorted(found.items(), key=lambda file: (file[1], file[0])))


def times_in(pattern: re.Pattern[str], names: Iterable[str]) -> list[float]:
    """Return the times of the names that match `HOLD_FILE` or `STOP_TIME_FILE`, in seconds since 1970."""
    return [float(match[1]) for match in map(pattern.fullmatch, names) if match]


def without_superseded(names: Sequence[str]) -> list[str]:
    """Return the names without the superseded files, which have a ``.past-TIME`` marker."""
    past = {match[1] for name in names if (match := PAST_MARKER_FILE.fullmatch(name))}
    return [name for name in names if name not in past]


def finished_files(names: Iterable[str]) -> list[str]:
    """Return the names without those of temporary files, whose writes have not completed."""
    return [name for name in names if not name.endswith(".new")]


def stream_ends(names: Iterable[str]) -> dict[str, float]:
    """Map each stream to an upper bound on its slots, or to infinity if it is its writer's last stream.

    The bound follows from the names, because a writer's stream ends before its next stream starts.
    """
    ends: dict[str, float] = {}
    next_starts: dict[str, int] = {}
    for name, first in reversed(files_by_slot(STREAM_FILE, names).items()):
        writer = name.partition("-")[2]
        ends[name], next_starts[writer] = next_starts.get(writer, math.inf) - 1, first
    return dict(reversed(ends.items()))


def streams_after(names: Iterable[str], slot: int) -> list[str]:
    """Return the streams that, judging by their names, may have batches after a slot."""
    return [name for name, end in stream_ends(names).items() if end > slot]
