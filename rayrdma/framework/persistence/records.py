"""The records that describe a stored actor, and the heartbeats that show whether a cluster owns it.

This module does not import Ray, which is slow to import.
"""

from __future__ import annotations

import logging
import math
import os
import platform
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress

import msgspec

from rayrdma.framework.code.bundle import ClassCode
from rayrdma.framework.core.serde.refusals import stop_tolerating
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.early_pickles import EARLY_PICKLES, imitate
from rayrdma.framework.earlier.formats import UNNUMBERED, check_format, snapshot_format
from rayrdma.framework.earlier.rules import Rule
from rayrdma.framework.spec.actor_spec import OwnedElsewhere
from rayrdma.framework.spec.job_environment import JobEnvironment
from rayrdma.framework.spec.settings import Settings
from rayrdma.framework.storage.files import StorageFiles, open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import NO_CLAIM, SignOfLife, StoredState
from rayrdma.framework.storage.journal_reader import read_claim, read_heartbeat, read_latest_claim
from rayrdma.framework.storage.journal_writer import JournalWriter
from rayrdma.framework.storage.operations import Epochs, Steps
from rayrdma.framework.storage.paths import display_path, similar_actor_paths
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Record
from rayrdma.system.process.omega import is_process_dead, pid_namespace
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.blobs.records import record_decoder
from rayrdma.version import FORMAT

OWNER_HEARTBEAT_TIMEOUT_S = 3.0
"""The time without a new heartbeat after which the cluster that owned an actor is considered dead."""
PYTHON_VERSION = "{}.{}".format(*sys.version_info)
PYTHON_RELEASE = platform.python_version()

logger = logging.getLogger(__name__)


class Description(Record, frozen=True):
    """The summary of an actor in each epoch's claim file, for readers that do not need the actor's state.

    Attributes:
        name: the actor's full name.
        kind: the name of the actor's class.
        settings: the options that the actor was created with; None if it cannot be recreated from its name alone.
        hash_seed: the PYTHONHASHSEED with which to restore the actor; empty if it has none yet.
        environment: that of the job which created the actor; None if a release up to 0.3.0 has stored it.
        variables: a hash of each of the actor's own ``env_vars`` that ``settings`` omits.
        job_variables: a hash of the value that each variable of ``environment`` has in this epoch.
    """

    name: str
    kind: str
    settings: Settings | None
    hash_seed: str = ""
    environment: JobEnvironment | None = None
    variables: dict[str, bytes] = msgspec.field(default_factory=dict)
    job_variables: dict[str, bytes] = msgspec.field(default_factory=dict)


class Snapshot(Record, frozen=True):
    """The content of a stored snapshot. The last log slot that it includes is in the name of its file.

    Attributes:
        kind: the name of the actor's class.
        code: the class and its modules, as of the start of the epoch.
        first: in an epoch's first snapshot, the pickled actor and its outbox; otherwise empty.
        state: in a later snapshot, a replica's whole state: the client sessions and the actor. Otherwise empty.
        time: in an epoch's first snapshot, the log's timestamp at the start of the epoch, in nanoseconds.
        atomic: whether a method that raises leaves the state unchanged.
        batches: the batches of calls to replay on top of the state. Only a snapshot that comes from a backup has any.
        python: the version of Python that wrote the snapshot. Another version cannot run the code of a class that was
            pickled by value, such as one defined in a script.
        origin: the actor id, by which messages address the actor.
        stuck: whether a message from the actor to itself was pending throughout the previous epoch, which suggests that
            executing it kills the process.
        moved: why the actor was moved out of its pool; empty if it never was.
        hash_seed: the PYTHONHASHSEED under which the calls after this snapshot were executed; empty if unknown.
        python_release, optimize: the full version of the Python that executed those calls, and the level of its ``-O``.
            They are empty and None if unknown.
        early_pickles: that Python's `EARLY_PICKLES`, on which the stored digests depend; None if unknown.
        format: the `FORMAT` of the release that wrote the snapshot. Read it through `snapshot_format`.
    """

    kind: str
    code: ClassCode
    first: bytes
    state: bytes
    time: int
    atomic: bool = False
    batches: tuple[bytes, ...] = ()
    python: str = PYTHON_VERSION
    origin: str = ""
    stuck: bool = False
    moved: str = ""
    hash_seed: str = ""
    python_release: str = ""
    optimize: int | None = None
    early_pickles: tuple[str, ...] | None = None
    format: int = UNNUMBERED

    def __post_init__(self) -> None:
        check_format(self.format)  # even a copy, as for a backup, would drop the fields that a later release has added

    def of_this_python(self) -> Snapshot:
        """Return this snapshot with the description of this process's Python and rayrdma."""
        return msgspec.structs.replace(
            self, python_release=PYTHON_RELEASE, optimize=sys.flags.optimize, early_pickles=EARLY_PICKLES, format=FORMAT
        )

    def imitate_writer(self) -> None:
        """Make this process compute pickles and digests as the one did that wrote the snapshot."""
        imitate(self.early_pickles, ignores_serializers=not self.follows(rules.REGISTERED_SERIALIZERS))
        if self.follows(rules.COMPLETE_COPIES):
            stop_tolerating()

    def follows(self, rule: Rule) -> bool:
        """Return whether a rule held in the release that has written this snapshot."""
        return rule.holds_for(snapshot_format(self.format, self.early_pickles))

    def replays_differently(self) -> bool:
        """Return whether a replay of the stored calls must imitate the Python that has executed them."""
        return self.optimize not in (None, sys.flags.optimize) or self.early_pickles not in (None, EARLY_PICKLES)

    def other_python(self) -> str:
        """Return the Python that stored this, such as ``Python 3.12.4 with -O``; empty unless it is known to differ."""
        name = f"Python {self.python_release or self.python}"
        if self.optimize is not None and self.optimize != sys.flags.optimize:
            return f"{name} with -{'O' * self.optimize}" if self.optimize else f"{name} without -O"
        return "" if self.python == PYTHON_VERSION and self.python_release in ("", PYTHON_RELEASE) else name


_decode_description = msgspec.msgpack.Decoder(Description).decode
read_snapshot: Callable[[bytes], Snapshot] = record_decoder(Snapshot)


def read_description(path: str) -> Description | None:
    """Return the description of the actor that is stored at a path, or None if there is none or it was stopped.

    Raises:
        EnvironmentProblem: the claim file that holds the description is damaged.
    """
    claim = run_storage_steps(open_storage_files(path), read_latest_claim())
    if claim == NO_CLAIM:
        raise EnvironmentProblem(
            "the actor's claim file is damaged; create the actor with its class and name to restore its state"
        )
    return None if claim is None else _decode_description(claim.about)


def read_intact_description(path: str) -> Description | None:
    """Do what `read_description` does, but return None if the claim is damaged."""
    claim = run_storage_steps(open_storage_files(path), read_latest_claim())
    return None if claim is None or claim == NO_CLAIM else _decode_description(claim.about)


def read_last_description(path: str, max_epoch: float = math.inf) -> Description | None:
    """Return the last intact description up to an epoch, even if that actor has been stopped; None if there is none."""
    files = open_storage_files(path)
    for epoch in sorted(files.execute(Epochs()), reverse=True):
        claim = run_storage_steps(files, read_claim(epoch)) if epoch <= max_epoch else None
        if claim is not None and claim != NO_CLAIM:
            return _decode_description(claim.about)
    return None


def warn_of_damage(path: str, stored: StoredState | None) -> None:
    """Log a warning if a state was read from an older snapshot, because the newest is damaged."""
    if stored is not None and stored.damage:
        logger.warning(
            "in %s, %s; an older snapshot and the calls after it replace it, so no call is lost, but check the storage",
            display_path(path),
            stored.damage,
        )


def similar_stored_names(path: str) -> list[str]:
    """Return "did you mean" suggestions for a missing actor: the stored names that resemble the one in its ``path``."""
    found = []
    for other in similar_actor_paths(path):
        with suppress(EnvironmentProblem):  # do not suggest an actor whose description is damaged
            if (description := read_description(other)) is not None:
                found.append(description.name)
    return found


def check_no_live_owner(name: str, files: StorageFiles, advice: str = "") -> None:
    """Raise OwnedElsewhere if another running cluster owns the actor.

    The owner is alive if it writes a new heartbeat within `OWNER_HEARTBEAT_TIMEOUT_S` seconds plus the pause that it
    has announced, so this call may block that long. It returns sooner if the last heartbeat's process was on this host
    and has exited. The clocks of different hosts are never compared.

    Args:
        advice: the fix with which the error message ends; empty for the default, which suggests ``take_over=True``.
    """
    seen = read_last_heartbeat(files)
    if seen is None:
        return
    deadline = monotonic() + OWNER_HEARTBEAT_TIMEOUT_S + seen.pause_s
    while not (seen.pid_namespace == pid_namespace() and is_process_dead(seen.pid)):
        if monotonic() > deadline:
            return
        time.sleep(OWNER_HEARTBEAT_TIMEOUT_S / 10)
        if read_last_heartbeat(files) != seen:
            advice = advice or (
                f"stop that cluster, or take the actor over with rayrdma.get_actor({name!r}, take_over=True)"
            )
            raise OwnedElsewhere(
                f"{name!r} is running on {seen.host}, in a Ray cluster with the same storage path; {advice}"
            )


def heartbeat_steps(journal: JournalWriter, pause_s: float = 0.0) -> Steps[None]:
    """Return the storage operations that write this process's heartbeat. They raise `Moved` after a takeover."""
    return journal.write_heartbeat(socket.gethostname(), os.getpid(), time.time(), pid_namespace(), pause_s)


def read_last_heartbeat(files: StorageFiles) -> SignOfLife | None:
    """Return the newest heartbeat of the latest epoch that has one, or None if no cluster has written any."""
    for epoch in sorted(files.execute(Epochs()), reverse=True):
        if (heartbeat := run_storage_steps(files, read_heartbeat(epoch))) is not None:
            return heartbeat
    return None
