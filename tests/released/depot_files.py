"""Unpacks the archives in `files`, and decodes their records as docs/reference/storage-format.md describes.

This module does not import rayrdma, so it keeps reading records that later versions no longer write.
"""

import tarfile
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from msgspec.msgpack import decode

ARCHIVES = Path(__file__).parent / "files"
MAGIC = b"rayrdma1"
BUNDLE_PREFIX = b"\xc1blobs1"
LENGTH_OFFSET = 24
HEADER_BYTES = 32
NEW_STATE_FIELD = 8
"""The position of ``new_state`` in an `Outcome`."""


@lru_cache(maxsize=1)
def files_of(scenario):
    """Return the content of each file in a scenario's archive, by its path.

    A scenario is named ``RELEASE/NAME``. Without a release, it is one of b1d32aa9.
    """
    release, _, name = scenario.rpartition("/")
    with tarfile.open(ARCHIVES / (release or "b1d32aa9") / f"{name}.tar.xz", "r|xz") as archive:
        return {entry.name: archive.extractfile(entry).read() for entry in archive}


def pieces_in(content):
    offset = 0
    while content.startswith(MAGIC, offset):
        start = offset + HEADER_BYTES
        offset = start + int.from_bytes(content[offset + LENGTH_OFFSET : start])
        yield content[start:offset]


def records_in(content):
    return map(decode, pieces_in(content))


@dataclass
class Stored:
    """An actor's last snapshot, and the batches that a restore must replay on top of it.

    Attributes:
        sessions: the snapshot's client sessions. An epoch's first snapshot has none.
        machine: the snapshot of the actor or the pool itself.
        requests: the requests of all the batches.
        outcomes: their outcomes.
    """

    sessions: list
    machine: bytes
    requests: list
    outcomes: list

    def calls(self):
        """Return the method and the arguments of each command, after joining those that are in pieces."""
        calls = []
        pieces = [piece for session in self.sessions for piece in pieces_of(session)]
        for tag, *fields in self.requests:
            if tag == "Command":
                calls.append((fields[3], fields[4]))
            elif tag == "Part":
                index, count, data = fields[3:]
                if index == len(pieces):  # otherwise the caller has sent this piece twice
                    pieces.append(data)
                if len(pieces) == count:
                    calls.append(tuple(decode(b"".join(pieces))))
                    pieces = []
        return calls

    def methods(self):
        """Return the commands' methods, without the actor id that they have in a pool."""
        return [method.partition("@")[0] for method, _ in self.calls()]

    def logged_states(self):
        states = [outcome[NEW_STATE_FIELD] for outcome in self.outcomes if len(outcome or ()) > NEW_STATE_FIELD]
        return [state for state in states if state]


def pieces_of(session):
    """Return the pieces that a session holds of a command that is not complete yet."""
    return session[4] if len(session) > 4 else []


def decode_stored(snapshot, batches):
    _, _, _, machine, state, *_ = snapshot
    sessions = {}
    if state:
        _, sessions, machine, *_ = decode(state)
    stored = Stored(list(sessions.values()), machine, [], [])
    for batch in batches:
        _, _, _, requests, _, _, outcomes = decode(decode(batch)[1])
        stored.requests += requests
        stored.outcomes += outcomes
    return stored


def epoch_files(scenario, name):
    """Return the files of an actor's last epoch, by name."""
    prefix = f"storage/{name.replace('.', '-')}-"
    files = {Path(path): content for path, content in files_of(scenario).items() if path.startswith(prefix)}
    last = max(path.parent for path in files)
    return {path.name: content for path, content in files.items() if path.parent == last}


def read_storage(scenario, name):
    files = epoch_files(scenario, name)
    last = max(file for file in files if file.endswith(".snapshot"))
    batches = {}
    for file in files:
        if file.endswith(".batches"):
            for _, first, written in records_in(files[file]):
                batches.update(enumerate(written, first))
    later = [batches[slot] for slot in sorted(batches) if slot > int(Path(last).stem)]
    return decode_stored(next(records_in(files[last])), later)


def read_backup(scenario, name):
    _, _, _, snapshot = next(records_in(files_of(scenario)[f"backups/{name}.backup"]))
    return decode_stored(snapshot, snapshot[7])
