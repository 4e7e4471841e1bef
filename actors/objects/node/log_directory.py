"""What the processes of one machine share of a log: its memories there, the processes' numbers, their sockets, and the
addresses of the other machines.

All of it is in one folder in shared memory, which is gone soon after Ray is, whoever was killed.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol, TypeAlias

import msgspec
from ray.exceptions import ActorDiedError

from rayrdma.actors.objects.node.ray_user import trust_ray_user
from rayrdma.actors.process.omega import goes_on, heartbeat_region, is_ending
from rayrdma.actors.process.robust_mutex import RobustMutex
from rayrdma.actors.process.sweeper import make_swept
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, Record, Region
from rayrdma.replication.consensus.entries import LOG, LogShape, MemorySet, snapshot_of
from rayrdma.storage.journal import Moved
from rayrdma.transports import SHARED_MEMORY
from rayrdma.transports.local_socket import LocalSocketClient
from rayrdma.transports.ownership import UntrustedPath, check_directory, is_private, open_trusted, read_private
from rayrdma.transports.shm import BadSegment, NoRoom, Segment
from rayrdma.transports.tcp import TcpCaller
from rayrdma.version import FORMAT

PRESENT = f"present-{FORMAT}"
"""The file that names the log's memories. A process with another FORMAT does not find it, so it asks the actor through
Ray and is refused there."""


class ReplicaId(NamedTuple):
    """How the processes of a log tell each other apart.

    Attributes:
        process: the number of the process. No other one has it as long as this one lives.
        life: the number of the incarnation. It is higher than that of every earlier process of the log.
        lock: the descriptor of the file lock that keeps ``process`` taken.
    """

    process: int
    life: int
    lock: int


class MajorityLost(EnvironmentProblem):
    """A majority of an object's memories is lost. Nothing more can be decided, and the state is gone."""


class ObjectStopped(EnvironmentProblem, ActorDiedError):  # type: ignore[misc]
    """The object was stopped, or Ray has ended on this machine; for Ray, its actor has died."""

    def __init__(self, why: str = "the object was stopped, or Ray has ended on this machine") -> None:
        ActorDiedError.__init__(self)
        self.error_msg = f"{why}; if there is another one by now, get that by its name"


class SharedMemoryFull(EnvironmentProblem):
    """/dev/shm has no space for what a process needs to start."""


@contextlib.contextmanager
def explaining_no_room() -> Iterator[None]:
    """Turn an error that a full /dev/shm causes in this block into one line with the remedy."""
    try:
        yield
    except (NoRoom, OSError) as error:
        if isinstance(error, OSError) and error.errno != errno.ENOSPC:
            raise
        raise SharedMemoryFull(
            f"{SHARED_MEMORY} is full on {os.uname().nodename}; free some space, or make it larger "
            "(docker run --shm-size=..., mount -o remount,size=... /dev/shm)"
        ) from error


class MachineShare(Record, frozen=True):
    """What one machine has of a log.

    Attributes:
        machine: Ray's id of the node.
        host: the number of the actor there that has the memories.
        memories: their numbers.
        ids: the first of the numbers of processes there, and the one after the last.
        address: where processes of other machines reach all this; empty if there are none.
    """

    machine: str
    host: int
    memories: tuple[int, ...]
    ids: tuple[int, int]
    address: str


MachineShares: TypeAlias = tuple[MachineShare, ...]
_read_shape = msgspec.msgpack.Decoder(tuple[LogShape, int]).decode
_read_shares = msgspec.msgpack.Decoder(MachineShares).decode
_read_seats = msgspec.msgpack.Decoder(tuple[int, int]).decode
_read_set = msgspec.msgpack.Decoder(MemorySet).decode


class Folder(Protocol):
    """What callers need: of a `LogFolder` here, or of an object that is elsewhere."""

    @property
    def reads_near(self) -> bool:
        """Whether a replica here is quicker with a read than the leader, which is or may be on another machine."""

    @property
    def whole(self) -> bool:
        """Whether all of the log is on this machine, and so is whoever leads."""

    @property
    def moved(self) -> bool:
        """Whether the log is on other memories by now, so that all this has to be read `anew`."""

    def anew(self) -> Folder:
        """The same as it is now."""

    def pid(self, process: int) -> int | None:
        """The operating system's number of a process of the log; None: it is not known."""

    def next_after(self, process: int) -> int:
        """Whom to ask who leads, if this one does not say it."""

    def nearest(self) -> int:
        """A process that is quickly reached, and does not lead if there is another one."""

    def connect(self, process: int) -> LocalSocketClient | TcpCaller:
        """Whoever wants something of a process begins so. Raises OSError if it has ended."""

    def expect(self) -> None:
        """Raise EnvironmentProblem if nobody will ever answer."""


class LogFolder:
    """The folder of one log on this machine, as it was when this object was made. It may be gone.

    The memories of a log are numbered on; those of one set lie side by side.
    """

    def __init__(self, name: str) -> None:
        self.path = SHARED_MEMORY / name
        trust_ray_user()

    def make(self, shape: LogShape, processes: int, until: int) -> None:
        """Make the folder, unless it is there. It lasts until the process ``until`` ends.

        Args:
            processes: the most that there are at a time, on all machines; each takes room, whether it lives or not.
        """
        check_directory(self.path)
        if (self.path / "shape").exists():
            return
        shutil.rmtree(self.path, ignore_errors=True)
        make_swept(self.path, until)
        self._write("shape", (shape, processes))

    def take(self, shares: MachineShares, here: MachineShare | None, own: Sequence[Region] = ()) -> MachineShares:
        """Have a set of memories, and make those of the share that is ``here``: who has what, as it was said first.

        Args:
            own: more regions than those of the log.
        """
        first = min(memory for share in shares for memory in share.memories)
        if (said := self.shares_from(first)) is not None:
            return said
        n = self.processes
        regions = [*self.shape.regions(n), *own]
        snapshots = {snapshot_of(process) for process in range(n)}
        for memory in here.memories if here is not None else ():
            for place in (self._memory(memory), self._pulse(memory)):
                place.unlink(missing_ok=True)  # whoever made it was killed
            Segment.create(self._memory(memory), n, regions, later=snapshots).close()
            Segment.create(self._pulse(memory), n, [heartbeat_region(n)]).close()
        if here is not None:
            self._write("ids", here.ids)
            (self.path / "vacated").unlink(missing_ok=True)
        self._write(f"shares-{first}", shares)
        return shares

    def settle(self, memories: MemorySet) -> None:
        """Say which memories the log is on. Only then there can be processes."""
        self._write(PRESENT, memories)

    def _write(self, name: str, what: Any) -> None:
        check_directory(self.path)
        new = self.path / f"{name}.new"
        new.write_bytes(ENCODE(what))
        new.rename(self.path / name)

    def anew(self) -> LogFolder:
        """The folder as it is now: this object remembers what it has read."""
        return LogFolder(self.path.name)

    @property
    def shape(self) -> LogShape:
        """How large the log is."""
        return self._made[0]

    @property
    def processes(self) -> int:
        """The most that there can be at a time, on all machines."""
        return self._made[1]

    @cached_property
    def _made(self) -> tuple[LogShape, int]:
        return _read_shape(read_private(self.path / "shape"))

    @property
    def removed(self) -> bool:
        """Whether the directory was removed or emptied, also if another user has recreated it since."""
        try:
            os.close(open_trusted(self.path / "shape", os.O_RDONLY))
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return True
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
            return not (self.path / "shape").exists()  # this needs no descriptor
        return False

    @property
    def settled(self) -> bool:
        """Whether the log is on any memories yet."""
        check_directory(self.path)
        return (self.path / PRESENT).exists()

    @cached_property
    def present(self) -> MemorySet:
        """The memories that the log is on."""
        return _read_set(read_private(self.path / PRESENT))

    @property
    def moved(self) -> bool:
        """Whether the log has moved to other memories since this object read where it is."""
        with contextlib.suppress(FileNotFoundError):  # it was stopped
            return self.anew().present != self.present
        return False

    @cached_property
    def shares(self) -> MachineShares:
        """Which machine has which of the present memories."""
        return self.shares_from(self.present.memories[0]) or ()

    def shares_from(self, first: int) -> MachineShares | None:
        """The same of another set, whose first memory this is; None if nobody said it here."""
        try:
            return _read_shares(read_private(self.path / f"shares-{first}"))
        except FileNotFoundError:
            return None

    @property
    def whole(self) -> bool:
        """Whether all of the log is on this machine, and always was."""
        return len(self.shares) == 1 and self.present.base == 0

    @cached_property
    def reads_near(self) -> bool:
        """Whether the leader may be elsewhere: to ask it takes a round trip more than to look at the memories."""
        return not self.whole

    @cached_property
    def ids(self) -> range:
        """The numbers that processes of this machine can have."""
        try:
            return range(*_read_seats(read_private(self.path / "ids")))
        except FileNotFoundError:
            return range(0)

    @property
    def has_part(self) -> bool:
        """Whether this user's processes of this machine can have such numbers now."""
        return os.access(self.path / "ids", os.F_OK)

    def vacate(self, shares: MachineShares, memories: MemorySet) -> None:
        """Have no part of the log here any more, and say where it is. The processes here leave it.

        Another machine gets their numbers, and no two processes of one number may reach the same memory. So the order
        matters: the new memories are named here only when no process here can begin, or connect to them.
        """
        (self.path / "ids").unlink(missing_ok=True)  # 1. `claim_id` gives no number any more.
        (self.path / "vacated").touch()  # 2. `share` tells no process where a memory is.
        self.take(shares, None)  # 3. Only now callers are told.
        self.settle(memories)
        self._end(lambda memory: True)
        for said in self.path.glob("shares-*"):  # of a move that was given up
            if int(said.name.partition("-")[2]) > memories.memories[0]:
                said.unlink()

    @property
    def vacated(self) -> bool:
        """Whether the object has left this machine, which still lives."""
        return os.access(self.path / "vacated", os.F_OK)

    def lose(self) -> None:
        """Say that a majority of the memories is lost."""
        (self.path / "lost").touch()

    def leave(self) -> None:
        """Say that another cluster has the object."""
        with contextlib.suppress(FileNotFoundError):  # it was stopped
            (self.path / "elsewhere").touch()

    @property
    def left(self) -> bool:
        """Whether another cluster has the object."""
        return (self.path / "elsewhere").exists()

    def expect(self) -> None:
        """Raise MajorityLost, Moved or ObjectStopped if nobody answers here any more, or UntrustedPath."""
        check_directory(self.path)
        if self.left:
            raise Moved
        if (self.path / "lost").exists():
            raise MajorityLost("a majority of the object's memories is lost, with the machines that they were on")
        if not self.path.exists():
            raise ObjectStopped

    def tidy(self) -> list[int]:
        """End the memories that the log has left: their numbers."""
        return self._end(lambda memory: memory < self.present.memories[0])

    def _end(self, chosen: Callable[[int], bool]) -> list[int]:
        places = {int(place.name.partition("-")[2]): place for place in self.path.glob("memory-*")}
        left = [memory for memory in places if chosen(memory)]
        for memory in left:
            Segment.attach(places[memory]).crash(0)
            places[memory].unlink()
            self._pulse(memory).unlink()
            for value in self.path.glob(f"value-{places[memory].name}-*"):
                value.unlink(missing_ok=True)
        return left

    def remove(self) -> None:
        """End the memories, with all that is on them. Nothing that is asked from now on is answered any more."""
        if not is_private(self.path):  # it is gone, or another user has recreated it
            return
        for memory in self.path.glob("memory-*"):
            with contextlib.suppress(BadSegment):  # somebody else removes it, too
                Segment.attach(memory).crash(0)
        shutil.rmtree(self.path, ignore_errors=True)

    def _memory(self, memory: int) -> Path:
        return self.path / f"memory-{memory}"

    def _pulse(self, memory: int) -> Path:
        return self.path / f"pulse-{memory}"

    def here(self, memories: Iterable[int]) -> list[int]:
        """Those of them that are on this machine."""
        return [memory for memory in memories if self._memory(memory).exists()]

    def attach(self, memory: int, process: int | None = None) -> Segment:
        """A memory that is here, with room for what a process writes there.

        Raises:
            NoRoom: there is none.
            BadSegment: there is no such memory any more.
        """
        segment = Segment.attach(self._memory(memory))
        if process is not None:
            segment.claim(LOG, process)
            segment.claim(snapshot_of(process), process)
        return segment

    def attach_pulse(self, memory: int) -> Segment:
        """What heartbeats are shown on, a part of each memory."""
        return Segment.attach(self._pulse(memory))

    def share(self, memory: int) -> MachineShare:
        """Who has a memory.

        Raises:
            EnvironmentProblem: the log has gone on without this machine.
        """
        shares = self.shares_from(memory - memory % len(self.present.memories)) or ()
        for share in () if self.vacated else shares:
            if memory in share.memories:
                return share
        raise EnvironmentProblem("the object has gone on without this machine, which was drained or taken for lost")

    def claim_id(self, leads: bool = False, process: int | None = None) -> ReplicaId:
        """Become a process of the log: ``process``, or any that is free.

        The least of those that live leads. Who comes leaves it that, or takes it, if it ``leads``.

        Raises:
            EnvironmentProblem: there are as many as there can be, or somebody else is this one.
        """
        check_directory(self.path)
        free: dict[int, int] = {}
        lives = os.open(self.path / "lives", os.O_CREAT | os.O_APPEND | os.O_WRONLY, 0o600)
        try:
            fcntl.flock(lives, fcntl.LOCK_EX)  # one comes after the other
            os.write(lives, b".")
            life = os.lseek(lives, 0, os.SEEK_CUR)
            for each in self.ids:
                if (lock := self._lock(each)) is not None:
                    free[each] = lock
            wanted = self._choose(list(free), leads) if process is None else process
            if wanted is None:
                raise EnvironmentProblem(f"{len(self.ids)} processes hold this object already, which are the most")
            if wanted not in free:
                pid = self.pid(wanted)
                raise EnvironmentProblem(f"process {pid} is number {wanted} here, and lives; take another one")
            return ReplicaId(wanted, life, free.pop(wanted))
        finally:
            for descriptor in (*free.values(), lives):
                os.close(descriptor)

    def _choose(self, free: Sequence[int], leads: bool) -> int | None:
        middle = self.ids[len(self.ids) // 2]
        least = next((process for process in self.ids if process not in free), middle)
        before, after = [one for one in free if one < least], [one for one in free if one > least]
        return next(iter([*reversed(before), *after] if leads else [*after, *before]), None)

    def _lock(self, process: int) -> int | None:
        """Hold the number of a process, until all threads of this one are gone; None: somebody holds it."""
        lock = os.open(self.path / f"{process}.lock", os.O_CREAT | os.O_RDWR, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            return None
        return lock

    def appear(self, process: int) -> None:
        """Say that this process of the operating system is that process of the log, and has opened its socket."""
        RobustMutex.make(self.path / f"{process}.mutex")
        new = self.path / f"{process}.new"
        new.write_text(str(os.getpid()))
        new.rename(self.path / f"{process}.pid")

    def disappear(self, process: int) -> None:
        """Say that there is no such process any more, though the operating system's may live on."""
        (self.path / f"{process}.pid").unlink(missing_ok=True)

    def pid(self, process: int) -> int | None:
        """The operating system's number of a process of the log, which may have ended; 0: there was none; None: it is
        on another machine."""
        if process not in self.ids:
            return None
        try:
            return int(read_private(self.path / f"{process}.pid"))
        except (FileNotFoundError, UntrustedPath):
            return 0

    def mutex(self, process: int) -> RobustMutex | None:
        """What a process holds as long as it lives; None: there was none here."""
        try:
            return RobustMutex(self.path / f"{process}.mutex")
        except (FileNotFoundError, UntrustedPath):
            return None

    def appeared(self) -> list[int]:
        """The processes that there are or were here."""
        return sorted(int(path.stem) for path in self.path.glob("*.pid"))

    def living(self) -> Iterator[int]:
        """The numbers of the processes here that live."""
        return (process for process in self.appeared() if not is_ending(self.pid(process) or 0))

    def next_after(self, process: int) -> int:
        """Whom to ask who leads, if this one does not say it: one after the other, for some may be lost, or stopped.

        These are those that live here, and the other machines, where any process answers.
        """
        elsewhere = [share.ids[0] for share in self.shares if share.ids[0] not in self.ids]
        able = sorted([*self.living(), *elsewhere])
        return next((other for other in able if other > process), able[0] if able else process)

    def nearest(self) -> int:
        """A process here that does not lead if there is another one: the least one does."""
        return max(self.living(), default=0)

    def socket_path(self, process: int) -> str:
        """Where a process takes requests."""
        return str(self.path / f"{process}.socket")

    def socket_path_near(self, process: int) -> str:
        """The same of this process, or of any other one here that lives."""
        lives = process in self.living()
        return self.socket_path(process if lives else next(self.living(), process))

    def connect(self, process: int) -> LocalSocketClient | TcpCaller:
        """Whoever wants something of a process begins so.

        Raises:
            OSError: it has ended, or stands still, so that it would not answer.
        """
        if process in self.ids:
            if not goes_on(self.pid(process) or 0):
                raise ProcessLookupError(f"process {process} has ended, or stands still")
            return LocalSocketClient(self.socket_path(process))
        for share in self.shares:
            if process in range(*share.ids):
                return TcpCaller(share.address, process)
        raise ProcessLookupError(f"process {process} was on a machine that is lost")
