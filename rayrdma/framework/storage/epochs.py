"""Claims, withdraws and deletes epochs. An epoch is a period in which one cluster owns a stored actor.

Each function is a generator that yields storage operations and receives their results. The rules K1 to K12 are defined
in `rayrdma.framework.storage.journal`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress

from rayrdma.framework.storage.file_names import (
    BLOB_FILE,
    CLAIM_FILE,
    HEARTBEAT_FILE,
    HOLD_FILE,
    NAMES_FILE,
    SNAPSHOT_FILE,
    claim_name,
    files_by_slot,
    finished_files,
    stop_marker_name,
    times_in,
)
from rayrdma.framework.storage.journal import NO_CLAIM, Claim, StoredState
from rayrdma.framework.storage.journal_reader import (
    read_claim,
    read_latest_claim,
    read_latest_state,
)
from rayrdma.framework.storage.operations import Delete, Epochs, List, Put, Steps, Sync, delete_all
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE


def claim_epoch(
    nonce: str, content: Claim = NO_CLAIM, discard_stored: bool = False
) -> Steps[tuple[int, StoredState | None]]:
    """Claim the next epoch, and return its number and the state to start from (None if nothing is stored).

    This implements rule K4: claim a number above all others, check for a rival, and only then read the old state. The
    caller must either store the epoch's first snapshot before it serves calls, or call `withdraw_claim`. If this
    function fails, it withdraws its claim.

    Args:
        nonce: a random string that distinguishes this claim from those of other clusters.
        content: the content of the claim file.
        discard_stored: whether the caller replaces the stored state. If so, that state is not read, so it may be
            damaged, and None is returned in its place.
    """
    claims = []
    try:
        while True:
            number = max((yield Epochs()), default=0) + 1
            claims.append(claim_name(number, nonce))
            yield Put(claims[-1], ENCODE(content))
            if {*finished_files((yield List(number)))} <= {claims[-1]}:  # otherwise a rival has the same number
                break
        if discard_stored:
            return number, None
        earlier = sorted((epoch for epoch in (yield Epochs()) if epoch < number), reverse=True)
        return number, (yield from read_latest_state(earlier))
    except EnvironmentProblem:
        for name in claims:
            with suppress(EnvironmentProblem):  # the first error is the one to report
                yield Delete(name)
        raise


def withdraw_claim(epoch: int, nonce: str) -> Steps[None]:
    """Withdraw the claim of an epoch that has not started and never will, so that the previous owner can continue."""
    # Delete any snapshot first. Even a write that reported a failure may have left one.
    names = yield List(epoch)
    for name in files_by_slot(SNAPSHOT_FILE, names):
        yield Delete(name)
    # Make the deletion durable: a snapshot that reappeared after a power loss would hide the previous owner's later
    # writes.
    yield Sync(epoch)
    yield from delete_all([*files_by_slot(BLOB_FILE, names), *files_by_slot(NAMES_FILE, names)])
    yield Delete(claim_name(epoch, nonce))


def hold_history(epoch: int, until: float) -> Steps[None]:
    """Protect the history up to an epoch from `delete_epochs_before` until some time, unless it is already gone."""
    if (yield List(epoch)):
        yield Put(f"{epoch:08}/hold-{math.ceil(until)}", b"")


def end_journal(epoch: int, actor_id: str = "", now: float = 0.0, holds_from: int = 0) -> Steps[None]:
    """Write a stop marker and delete the actor's files, unless another cluster owns it now. Safe to retry.

    Args:
        actor_id: the id of the actor that was stopped (K11); empty if the actor continues in its pool.
        now, holds_from: as in `delete_epochs_before`.
    """
    marker = stop_marker_name(epoch + 1)
    if (yield from files_of_later_epochs(epoch, (yield Epochs()))) not in ([], [marker]):
        return
    yield Put(marker, actor_id.encode())
    if (yield from files_of_later_epochs(epoch, (yield Epochs()))) != [marker]:
        return
    if not (yield from delete_epochs_before(epoch + 1, now=now, holds_from=holds_from)):
        yield Put(f"{epoch:08}/stopped-{now:.6f}", b"")
        # The next owner would otherwise wait to see whether these heartbeats continue.
        for each in sorted(each for each in (yield Epochs()) if each <= epoch):
            yield from delete_all(filter(HEARTBEAT_FILE.fullmatch, (yield List(each))))


def has_leftovers() -> Steps[bool]:
    """Return whether there is data although no actor is stored, such as the snapshot of a provisional epoch."""
    for epoch in (yield Epochs()):
        if not all(map(CLAIM_FILE.fullmatch, finished_files((yield List(epoch))))):
            return (yield from read_latest_claim()) is None
    return False


def reset_journal(nonce: str, now: float = 0.0) -> Steps[None]:
    """Replace all files by a stop marker without an actor id, unless an actor is stored.

    The claim and the marker fence any move that another cluster still has in progress.
    """
    epoch, stored = yield from claim_epoch(nonce)
    yield from end_journal(epoch, "", now) if stored is None else withdraw_claim(epoch, nonce)


def delete_epochs_before(epoch: int, since: float = math.inf, now: float = 0.0, holds_from: int = 0) -> Steps[bool]:
    """Delete all epochs before ``epoch``. The caller must make sure that a later epoch has a snapshot.

    If one of them has a hold, return False and delete none, because a gap would give a past time the wrong epoch.

    Args:
        since: a time in seconds since 1970. Epochs that had not ended by then are retained for point-in-time restores.
            By default, none is retained.
        now: the current time, by which holds expire.
        holds_from: the first epoch whose holds apply.
    """
    ended_at = since
    obsolete = []
    for each in sorted((yield Epochs()), reverse=True):
        if each < epoch and ended_at <= since:
            names = yield List(each)
            if each >= holds_from and any(until > now for until in times_in(HOLD_FILE, names)):
                return False
            obsolete.append(names)
        elif since < math.inf and (claimed := (yield from read_claim(each))) is not None and claimed != NO_CLAIM:
            # An epoch ends with the next claim. A damaged claim has no time, so that of a later one stands in for it.
            ended_at = claimed.time
    for names in reversed(obsolete):  # the oldest first, so that an interruption leaves no gap either
        yield from delete_all(names)
    return True


def files_of_later_epochs(epoch: int, epochs: Iterable[int]) -> Steps[list[str]]:
    """Return the files of all epochs after ``epoch``. A failed or withdrawn claim can leave an epoch without files.

    Args:
        epochs: the result of a recent `Epochs` operation.
    """
    listed = {epoch}
    # An empty later epoch does not prove that there is no later owner: the owner of an even later epoch may just have
    # deleted its files. So list the epochs again until no new one appears.
    while later := sorted(each for each in epochs if each > epoch and each not in listed):
        files = []
        for each in later:
            files += finished_files((yield List(each)))
        if files:
            return files
        listed.update(later)
        epochs = yield Epochs()
    return []
