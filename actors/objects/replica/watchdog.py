"""How the processes of a pool find out which member has ended one of them, or never ends (N1).

1. Before it runs a member's code, a process notes that in shared memory.
2. The `Watchdog` of another process kills it if a note stands for too long.
3. The note of a dead process becomes a *strike* against its member. A kill by the watchdog counts as two strikes.
   Another death counts as one, for anybody may have killed the process; that is struck out when the call ends well.
4. A member with two strikes is a suspect, and the next leader has it moved.
"""

from __future__ import annotations

import contextlib
import gc
import mmap
import os
import signal
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

import msgspec

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.process.omega import goes_on, is_ending
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.pools.members import Notes
from rayrdma.replication.state_machine.outbox_records import MAIL

TICK, FAR_TICK = 0.1, 0.02
"""Seconds between two looks of a watchdog. With the second number other machines hear of a death before they lead."""
CALM_TICK, CALM = 0.25, 10.0
"""The same while no process here has noted anything for so many seconds."""
REMEMBERED = 30.0
"""Seconds for which a strike counts."""
_OUTER, _INNER = struct.Struct("=??QdI16s100s"), struct.Struct("=Q16s100s")
_NOTE = struct.Struct(_OUTER.format + _INNER.format[1:])


class Note(NamedTuple):
    """What a process runs.

    Attributes:
        stands: whether it still does.
        collects: whether Python collects garbage now, which is no member's fault.
        number: counts the notes of the process.
        seconds: that this may take.
        checksum: of the arguments.
        inner: counts the calls of neighbours, of which the present one follows; 0: there is none.
    """

    stands: bool
    collects: bool
    number: int
    seconds: float
    checksum: int
    origin: bytes
    method: bytes
    inner: int
    inner_origin: bytes
    inner_method: bytes


Call = tuple[str, str, float, int]


class Strike(Record, frozen=True):
    """What speaks against a member.

    Attributes:
        call: in which it was met: the origin, the method, the seconds and the checksum of the note.
        count: of strikes that this is.
    """

    origin: str
    call: Call
    count: int
    why: str


_read_strike = msgspec.msgpack.Decoder(Strike).decode


class SharedNotes(Notes):
    """Those of this process, in the folder of the pool's log."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder, self._number, self._inner = folder, 0, 0
        self._struck: dict[Call, Path] = {}  # calls that have one strike
        self._call: Call | None = None  # that runs now, if some have a strike
        with open(folder / f"note-{os.getpid()}", "a+b") as file:
            os.posix_fallocate(file.fileno(), 0, _NOTE.size)  # a sparse page of a full /dev/shm would cause SIGBUS
            self._note = mmap.mmap(file.fileno(), _NOTE.size)
        gc.callbacks[:] = [
            *(each for each in gc.callbacks if getattr(each, "__func__", None) is not SharedNotes._collects),
            self._collects,
        ]
        self.look()

    def _collects(self, phase: str, info: dict[str, int]) -> None:
        self._note[1] = phase == "start"

    def note(self, origin: str, method: str, seconds: float, arguments: bytes = b"") -> None:
        self._number += 1
        checksum = crc32(arguments[:256])
        _NOTE.pack_into(
            self._note, 0, False, False, self._number, seconds, checksum, origin.encode(), method.encode(), 0, b"", b""
        )
        self._note[0] = True  # last, or another process would read half of a note
        self._call = (origin, method, seconds, checksum) if self._struck else None

    def nest(self, origin: str = "", method: str = "") -> None:
        self._inner += 1
        _INNER.pack_into(self._note, _OUTER.size, self._inner if origin else 0, origin.encode(), method.encode())

    def clear(self) -> None:
        self._note[0] = False
        if self._call in self._struck:
            self._struck.pop(self._call).unlink(missing_ok=True)

    def look(self) -> None:
        with contextlib.suppress(FileNotFoundError):  # the pool has ended
            for pid, note in _notes(self._folder):
                _bury(self._folder, pid, note)
            counts = Counter[Call]()
            for path, strike in _strikes(self._folder):
                call = strike.call
                self._struck[call] = path
                counts[call] += strike.count
                if counts[call] > 1:
                    self.suspects.setdefault(strike.origin, strike.why)
            self._struck = {call: path for call, path in self._struck.items() if counts[call] == 1}

    def accuse(self, origin: str, why: str) -> None:
        super().accuse(origin, why)
        add_strike(self._folder, f"strike-{origin}", ENCODE(Strike(origin, (origin, "", 0.0, 0), 2, why)))


class Watchdog(threading.Thread):
    """Ends the other processes of this machine whose notes stand for too long, until the pool has ended.

    Args:
        tell: is given the name and the content of each strike, for other machines.
        actor_id: the pool's, under which failures are reported.
    """

    def __init__(self, folder: Path, tell: Callable[[str, bytes], None] | None = None, actor_id: str = "") -> None:
        super().__init__(name="watchdog", daemon=True)
        self._folder, self._tell, self._actor_id = folder, tell, actor_id
        self._tick = TICK if tell is None else FAR_TICK
        self._seen: dict[int, tuple[Note, float, dict[str, int]]] = {}  # a note, its seconds, and `_waits`
        self._told: set[Path] = set()
        self._noted, self._since = 0, time.monotonic()  # the sum of the numbers of all notes, and since when it is that
        self.start()

    def run(self) -> None:
        """Look again and again."""
        while self._folder.exists():
            began = time.monotonic()
            time.sleep(CALM_TICK if began > self._since + CALM else self._tick)
            # A file vanishes when the pool or one of its processes ends.
            with background_failures.attempt(self._actor_id, "pool watchdog"), contextlib.suppress(FileNotFoundError):
                self._look(min(time.monotonic() - began, 2 * self._tick))  # the whole machine may have stood still

    def _look(self, passed: float) -> None:
        seen, self._seen = self._seen, {}
        notes = dict(_notes(self._folder))
        noted = sum(note.number for note in notes.values())
        if noted != self._noted or any(note.stands for note in notes.values()):
            self._noted, self._since = noted, time.monotonic()
        elif time.monotonic() > self._since + CALM:
            return
        for pid, note in notes.items():
            if not (note.stands and note.seconds) or _bury(self._folder, pid, note) or not goes_on(pid):
                continue
            last, seconds, before = seen.get(pid, (None, 0.0, {}))
            if last is None or last.number != note.number:  # nearly every note is gone by the next look
                self._seen[pid] = note, 0.0, {}
                continue
            # The time is left out in which the process waited for a processor.
            waits = _waits(pid)
            waited = max((waits[thread] - before[thread] for thread in waits.keys() & before.keys()), default=0) / 1e9
            seconds += 0.0 if note.collects else max(0.0, passed - waited)
            self._seen[pid] = note, seconds, waits
            if seconds >= note.seconds:
                # A neighbour is to blame if one call of it takes long, and not if a loop calls it again and again.
                _strike(
                    self._folder,
                    pid,
                    note if note.inner == last.inner else note._replace(inner=0),
                    2,
                    f"has not ended after {note.seconds:g} s",
                )
                self._pass_on()
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self._pass_on()

    def _pass_on(self) -> None:
        if self._tell is not None:
            strikes = dict(_strikes(self._folder))
            for path in strikes.keys() - self._told:
                if not path.name.endswith(FAR):
                    self._tell(f"{path.name}-{self._folder.name}{FAR}", ENCODE(strikes[path]))
            self._told = set(strikes)


FAR = ".far"
"""The end of the name of a strike that another machine has told of."""


def add_strike(folder: Path, name: str, strike: bytes) -> None:
    """Let the processes of this machine know of a strike, unless they do."""
    new = folder / f"new-{os.getpid()}-{threading.get_ident()}"
    with contextlib.suppress(FileNotFoundError, FileExistsError):
        try:
            new.write_bytes(strike)
            os.link(new, folder / name)
        finally:
            new.unlink()


def _strike(folder: Path, pid: int, note: Note, count: int, what: str) -> None:
    texts = note.origin, note.method, note.inner_origin, note.inner_method
    origin, method, *inner = (text.rstrip(b"\0").decode(errors="ignore") for text in texts)
    blamed, its = inner if note.inner else (origin, method)
    strike = Strike(blamed, (origin, method, note.seconds, note.checksum), count, f"{its.removeprefix(MAIL)} {what}")
    add_strike(folder, f"strike-{pid}", ENCODE(strike))


def _bury(folder: Path, pid: int, note: Note) -> bool:
    """Take away the note of a process that has ended, and return whether it has."""
    if not is_ending(pid):
        return False
    if note.stands:
        _strike(folder, pid, note, 1, "has ended its process twice")
    (folder / f"note-{pid}").unlink(missing_ok=True)
    return True


def _notes(folder: Path) -> Iterator[tuple[int, Note]]:
    """Those of the other processes."""
    for name in os.listdir(folder):
        if name.startswith("note-") and (pid := int(name[5:])) != os.getpid():
            with contextlib.suppress(FileNotFoundError, struct.error), open(folder / name, "rb", buffering=0) as file:
                yield pid, Note(*_NOTE.unpack(file.read(_NOTE.size)))


def _strikes(folder: Path) -> Iterator[tuple[Path, Strike]]:
    """Those that still count."""
    for path in (folder / name for name in os.listdir(folder) if name.startswith("strike-")):
        with contextlib.suppress(FileNotFoundError):
            if not -1 < time.time() - path.stat().st_mtime <= REMEMBERED:  # the clock may have been set back
                path.unlink()
            else:
                yield path, _read_strike(path.read_bytes())


def _waits(pid: int) -> dict[str, int]:
    """For how many nanoseconds each thread of a process has waited for a processor, if the kernel says that."""
    waits = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):
            waits[thread.name] = int((thread / "schedstat").read_text().split()[1])
    return waits
