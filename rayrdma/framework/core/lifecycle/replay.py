"""The stored form of a batch, and the replay of stored batches in a restore.

A replay is reported if its exception, result or resulting state differs from the acknowledged execution (G1).
A restore verifies commands exactly as a follower does: see `rayrdma.framework.core.executor.follower`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from rayrdma.framework.core.consensus.entries import COMPARE, Audit, Batch, Command, Outcome, read_batch
from rayrdma.framework.core.consensus.outages import Outages
from rayrdma.framework.core.executor.auditor import Auditor
from rayrdma.framework.earlier.formats import UNNUMBERED, check_format, command_format
from rayrdma.model.regions import Record
from rayrdma.transports.blobs.records import record_decoder
from rayrdma.version import DIGEST_FORMAT


class StoredBatch(Record, frozen=True):
    """A batch as it is stored. Releases up to 5ff93e9 stored the bare `Batch`.

    Attributes:
        batch: the encoded `Batch`.
        outcomes: the outcomes of a batch of the first format, which has none of its own. Otherwise empty.
        took_s: an upper bound on how long the batch took to apply, in whole seconds.
        format: the `FORMAT` under which the batch was executed.
    """

    batch: bytes
    outcomes: Sequence[Outcome | None] = ()
    took_s: int = 0
    format: int = UNNUMBERED


class DecodedBatch(NamedTuple):
    """A stored batch of any release, its duration in seconds if that release recorded it, and its format."""

    batch: Batch
    took_s: int | None
    format: int


_read_stored: Callable[[bytes], Batch | StoredBatch] = record_decoder(Batch | StoredBatch)


def read_stored_batch(data: bytes) -> DecodedBatch:
    """Decode a stored batch. Raise EnvironmentProblem if a later release has stored it."""
    if isinstance(stored := _read_stored(data), Batch):
        return DecodedBatch(stored, None, command_format(UNNUMBERED, stored.key))
    check_format(stored.format)  # first, because a later format may have requests that cannot be decoded
    batch = read_batch(stored.batch)
    if stored.outcomes:
        batch = msgspec.structs.replace(batch, outcomes=tuple(stored.outcomes))
    return DecodedBatch(batch, stored.took_s, command_format(stored.format, batch.key))


class Replay:
    """Applies stored batches, and reports how they differ from the acknowledged execution."""

    def __init__(self, sessions: Auditor) -> None:
        self._sessions = sessions

    def apply(self, slot: int, batch: Batch, batch_format: int) -> None:
        """Apply a batch under the rules of its format."""
        self._sessions.format = batch_format
        self._sessions.apply(slot, batch)

    @property
    def time(self) -> int:
        """The log time that the last batch reached, in nanoseconds."""
        return max(self._sessions.time, self._sessions.clock_ns)

    @property
    def outages(self) -> Outages:
        """The most recent periods in which the actor could not serve calls, as of the last batch."""
        return self._sessions.outages

    @property
    def unverified(self) -> dict[str, str]:
        """By call name, the first error of each method that raised in an old batch without outcomes."""
        return self._sessions.unchecked_errors

    def describe(self, batch: Batch) -> str:
        """Return the names of up to three calls in a batch that is about to be applied, for an error message."""
        commands = (request for request in batch.requests if isinstance(request, Command))
        calls = filter(None, (self._sessions.describe(each.method, each.arguments) for each in commands))
        return " or ".join([*dict.fromkeys(self._sessions.call_label(*call) for call in calls)][:3]) or "a call"

    def unconfirmed_digests(self) -> dict[str, int]:
        """Return the digest of each of the user's actors that has replayed calls since it last matched one."""
        sessions = self._sessions
        actors = filter(sessions.is_user_actor, sessions.verifier.undigested())
        digests = {actor: sessions.audit_digest(actor) for actor in actors}
        return {actor: digest for actor, digest in digests.items() if digest}

    def compare(self, digests: Mapping[str, int]) -> None:
        """Record a difference for each actor whose state is not the one that another replay has found (E9)."""
        for actor, digest in digests.items():
            self._sessions.compare_with(Audit(actor, COMPARE), Outcome(state=digest, format=DIGEST_FORMAT))

    def differences(self) -> dict[str, str]:
        """Return a description of each actor's first unresolved difference, by actor id."""
        return {actor: difference.text for actor, difference in self._sessions.verifier.differences.items()}
