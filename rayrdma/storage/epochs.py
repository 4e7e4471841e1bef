"""Claims, withdraws and deletes epochs. An epoch is a period in which one cluster owns a stored actor.

The rules K1 to K7 are defined in `rayrdma.storage.journal`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE
from rayrdma.storage.file_names import (
    SNAPSHOT_FILE,
    claim_name,
    files_by_slot,
    finished_files,
    stop_marker_name,
)
from rayrdma.storage.journal import NO_CLAIM, Claim, Stored
from rayrdma.storage.journal_reader import (
    read_claim,
    read_newest,
)
from rayrdma.storage.operations import Delete, Epochs, List, Put, Steps, Sync


def claim(nonce: str, about: Claim = NO_CLAIM, anew: bool = False) -> Steps[tuple[int, Stored | None]]:
    """K4: claim the next epoch. Return its number and the state to start from, which is None if nothing is stored.

    The caller must store the epoch's first snapshot before it starts, or call `give_up`. If this function fails, it
    withdraws its claim.

    Args:
        anew: whether the caller starts from another state, so that what is stored may be damaged.
    """
    claims = []
    try:
        while True:
            number = max((yield Epochs()), default=0) + 1
            claims.append(claim_name(number, nonce))
            yield Put(claims[-1], ENCODE(about))
            if {*finished_files((yield List(number)))} <= {claims[-1]}:  # otherwise a rival has the same number
                break
        if anew:
            return number, None
        earlier = sorted((epoch for epoch in (yield Epochs()) if epoch < number), reverse=True)
        return number, (yield from read_newest(earlier))
    except EnvironmentProblem:
        for name in claims:
            with suppress(EnvironmentProblem):  # the first error is the one to report
                yield Delete(name)
        raise


def give_up(epoch: int, nonce: str) -> Steps[None]:
    """Withdraw the claim of an epoch that has not started and never will, so that the previous owner can continue."""
    for name in files_by_slot(SNAPSHOT_FILE, (yield List(epoch))):  # a write that failed may have left it
        yield Delete(name)
    yield Sync(epoch)  # if a power loss brought the snapshot back, it would hide the previous owner's later writes
    yield Delete(claim_name(epoch, nonce))


def end(epoch: int) -> Steps[None]:
    """Record that the actor was stopped, and delete its files, unless another cluster owns it now. Can be retried."""
    marker = stop_marker_name(epoch + 1)
    if (yield from files_after(epoch, (yield Epochs()))) not in ([], [marker]):
        return
    yield Put(marker, b"")
    if (yield from files_after(epoch, (yield Epochs()))) == [marker]:
        yield from forget(epoch + 1)


def forget(epoch: int, since: float = math.inf) -> Steps[None]:
    """Delete all epochs before ``epoch``. The caller must make sure that a later one has a snapshot.

    Args:
        since: a time in seconds since 1970. Epochs that had not ended by then are retained.
    """
    over = since
    for each in sorted((yield Epochs()), reverse=True):
        if each < epoch and over <= since:
            for name in (yield List(each)):
                yield Delete(name)
        elif since < math.inf and (began := (yield from read_claim(each))) is not None:
            over = began.time


def files_after(epoch: int, epochs: Iterable[int]) -> Steps[list[str]]:
    """Return the files of all later epochs. A failed or withdrawn claim can leave an epoch without any."""
    listed = {epoch}
    # An epoch is deleted only after a later one has started, so one that is empty for this reason leads to the next.
    while later := sorted(each for each in epochs if each > epoch and each not in listed):
        files = []
        for each in later:
            files += finished_files((yield List(each)))
        if files:
            return files
        listed.update(later)
        epochs = yield Epochs()
    return []
