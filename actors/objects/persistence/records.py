"""The records that describe a stored actor, and the heartbeats that show whether a cluster owns it.

An *epoch* is a period in which one cluster owns the actor. This module does not import Ray, which is slow to import.
"""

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
"""The time without a new heartbeat after which the cluster that owned an actor is considered dead."""
PYTHON = "{}.{}".format(*sys.version_info)


class Description(Record, frozen=True):
    """The summary of an actor in each epoch's claim file, for readers that do not need the actor's state.

    Attributes:
        name: the actor's full name.
        kind: the name of the actor's class.
        settings: the options that the actor was created with; None if it cannot be recreated from its name alone.
    """

    name: str
    kind: str
    settings: Settings | None


class Snapshot(Record, frozen=True):
    """The content of a stored snapshot. Its slot is in the name of its file.

    Attributes:
        kind: the name of the actor's class.
        code: the class and its modules, as of the start of the epoch.
        first: in an epoch's first snapshot, the pickled actor and its outbox; otherwise empty.
        state: in a later snapshot, the log's state, which consists of the sessions and the actor; otherwise empty.
        time: in an epoch's first snapshot, the log's timestamp at the start of the epoch, in nanoseconds.
        atomic: whether a method that raises leaves the state unchanged.
        batches: the batches to replay on top of the state. Only a snapshot that comes from a backup has any.
        python: the version of Python that wrote the snapshot. Another version cannot run the code of a class that was
            pickled by value, such as one defined in a script.
        origin: the actor id, by which messages address the actor.
        stuck: whether a message from the actor to itself was pending throughout the previous epoch, which suggests that
            executing it kills the process.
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


def read_description(path: str) -> Description | None:
    """Return the description of the actor that is stored at a path, or None if there is none or it was stopped.

    Raises:
        EnvironmentProblem: the claim file that holds the description is damaged.
    """
    claim = run(files_in(path), read_about())
    if claim == NO_CLAIM:
        raise EnvironmentProblem(
            "the actor's claim file is damaged; create the actor with its class and name to restore its state"
        )
    return None if claim is None else _read_description(claim.about)


def similar_names(path: str) -> list[str]:
    """Return the names of stored actors that resemble that of the missing actor at a path, as suggestions."""
    found = []
    for other in similar_places(path):
        with suppress(EnvironmentProblem):  # do not suggest an actor whose description is damaged
            if (description := read_description(other)) is not None:
                found.append(description.name)
    return found


def expect_dead(name: str, files: StorageFiles, advice: str = "") -> None:
    """Raise EnvironmentProblem if another running cluster owns the actor.

    This waits up to `ALIVE` seconds for a new heartbeat, or less if the last heartbeat's process is on this host and
    has exited. It never compares the clocks of different hosts.

    Args:
        advice: the fix with which the error message ends; empty for the default, which suggests ``take_over=True``.
    """
    seen = last_sign(files)
    if seen is None:
        return
    deadline = time.monotonic() + ALIVE
    while not (seen.pid_namespace == pid_namespace() and is_ending(seen.pid)):
        if time.monotonic() > deadline:
            return
        time.sleep(ALIVE / 10)
        if last_sign(files) != seen:
            advice = advice or (
                f"stop that cluster, or take the actor over with rayrdma.get_actor({name!r}, take_over=True)"
            )
            raise EnvironmentProblem(
                f"{name!r} is running on {seen.host}, in a Ray cluster with the same storage path; {advice}"
            )


def sign_of_life(journal: Journal) -> Steps[None]:
    """Return the storage operations that write this process's heartbeat. They raise `Moved` if it lost ownership."""
    return journal.sign(socket.gethostname(), os.getpid(), time.time(), pid_namespace())


def last_sign(files: StorageFiles) -> SignOfLife | None:
    """Return the newest heartbeat of the latest epoch that has one, or None if no cluster has written any."""
    for epoch in sorted(files.carry_out(Epochs()), reverse=True):
        if (heartbeat := run(files, read_sign(epoch))) is not None:
            return heartbeat
    return None
