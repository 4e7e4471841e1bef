"""What is stored of an object, and how to read it. This needs no Ray, which takes long to import."""

from __future__ import annotations

import os
import socket
import sys
import time
from contextlib import suppress

import msgspec

from rayrdma.actors.objects.code.bundle import ClassCode
from rayrdma.actors.objects.spec.settings import Settings
from rayrdma.actors.process.omega import is_ending, pid_namespace
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Record
from rayrdma.storage.files import StorageFiles, files_in, run
from rayrdma.storage.journal import NO_CLAIM, SignOfLife
from rayrdma.storage.journal_reader import read_about, read_sign
from rayrdma.storage.journal_writer import Journal
from rayrdma.storage.operations import Epochs, Steps
from rayrdma.storage.paths import similar_places

ALIVE = 3.0
"""Seconds without a sign of life after which a cluster that had the object counts as dead."""
PYTHON = "{}.{}".format(*sys.version_info)


class Description(Record, frozen=True):
    """What each epoch says about the object, for who does not need all that is stored.

    Attributes:
        name: of the object.
        kind: the name of its class.
        settings: as `Storage` has them.
    """

    name: str
    kind: str
    settings: Settings | None


class Snapshot(Record, frozen=True):
    """What a stored snapshot has, beside the slot.

    Attributes:
        kind: the name of the object's class.
        code: of the class.
        first: the object in its first state, by cloudpickle, and its mail, if this is the epoch's first snapshot.
        state: of the log, else.
        time: of the log, in nanoseconds, at the beginning of the epoch.
        atomic: whether methods that raise change nothing.
        batches: that come after that state, and are in this snapshot, too, for it was in a backup.
        python: the version that has written it. Others may not read the classes of a script, which no module has.
        origin: by which messages know the object.
        stuck: whether a message of the object to itself was due all through the last epoch. It may end its process.
    """

    kind: str
    code: ClassCode
    first: bytes
    state: bytes
    time: int
    atomic: bool = False
    batches: tuple[bytes, ...] = ()
    python: str = PYTHON
    origin: str = ""
    stuck: bool = False


_read_description = msgspec.msgpack.Decoder(Description).decode
read_snapshot = msgspec.msgpack.Decoder(Snapshot).decode


def read_description(place: str) -> Description | None:
    """That of the object that is stored there; None: there is none.

    Raises:
        EnvironmentProblem: it is damaged.
    """
    begun = run(files_in(place), read_about())
    if begun == NO_CLAIM:
        raise EnvironmentProblem(
            "the file that says what it is is damaged; who makes such an object gets it all the same"
        )
    return None if begun is None else _read_description(begun.about)


def similar_names(place: str) -> list[str]:
    """The names of stored objects that are much like that of the one at ``place``, which is not there."""
    found = []
    for other in similar_places(place):
        with suppress(EnvironmentProblem):  # it is damaged
            if (about := read_description(other)) is not None:
                found.append(about.name)
    return found


def expect_dead(name: str, files: StorageFiles, advice: str = "") -> None:
    """Check that no other cluster has the actor now, by waiting for its next heartbeat. Clocks are never compared.

    Args:
        advice: ends the error message, in place of the advice for a cluster.
    """
    seen = last_sign(files)
    if seen is None:
        return
    until = time.monotonic() + ALIVE
    while not (seen.pid_namespace == pid_namespace() and is_ending(seen.pid)):
        if time.monotonic() > until:
            return
        time.sleep(ALIVE / 10)
        if last_sign(files) != seen:
            advice = advice or (
                f"end that one first, take its object away by rayrdma.get_actor({name!r}, take_over=True), or take "
                "another name or storage_path"
            )
            raise EnvironmentProblem(f"{name!r} is alive on {seen.host}, in a Ray that has the same storage; {advice}")


def sign_of_life(journal: Journal) -> Steps[None]:
    """Say that the object lives in this process. Raises Moved: another cluster has it."""
    return journal.sign(socket.gethostname(), os.getpid(), time.time(), pid_namespace())


def last_sign(files: StorageFiles) -> SignOfLife | None:
    """The newest one of the clusters that have had the object."""
    for epoch in sorted(files.carry_out(Epochs()), reverse=True):
        if (sign := run(files, read_sign(epoch))) is not None:
            return sign
    return None
