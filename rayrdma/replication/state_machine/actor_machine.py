"""Any deterministic Python object as the state machine of a replicated log.

Every replica has a copy of the object and calls the same methods in the same order, so all copies stay equal, if what a
method does depends on nothing but the object and the arguments. Time and random numbers come out of the log, too:

    class Locks:
        def __init__(self) -> None:
            self.held: dict[str, float] = {}

        def acquire(self, name: str, seconds: float) -> bool:
            if self.held.get(name, 0) > now():
                return False
            self.held[name] = now() + seconds
            return True
"""

from __future__ import annotations

import inspect
import math
import pickle
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from functools import lru_cache
from random import Random
from time import time
from types import SimpleNamespace
from typing import Any, Protocol, TypeAlias

import msgspec

from rayrdma.model.errors import EnvironmentProblem, RayrdmaError, UsageError
from rayrdma.model.regions import ENCODE, Pieces, Record
from rayrdma.replication.consensus.outages import Outages, downtime_ns
from rayrdma.replication.serde import pickling
from rayrdma.replication.serde.calls import (
    LACKING,
    Raised,
    error_in,
    may_import,
    pack,
    raised,
    unpack,
    unreadable,
    with_answer,
)
from rayrdma.replication.serde.class_state import expect_same, of_class
from rayrdma.replication.serde.conversion import TakenApart
from rayrdma.replication.serde.digest import cached_names, digest
from rayrdma.replication.serde.values import check_loads, dump, expect_copies, load, load_snapshot, parts
from rayrdma.replication.state_machine.outbox import (
    MAIL,
    TOGETHER,
    Collect,
    Forget,
    Mail,
    Message,
    Outgoing,
    Receipt,
    Receive,
    read_command,
)
from rayrdma.replication.state_machine.outbox_upgrade import check_waiting, for_current_version


class Moment(Record, frozen=True):
    """When and where in the log a command stands: what it sees of the world, the same on all replicas.

    Attributes:
        time_ns: the log time, in nanoseconds since 1970.
        seed: of the random numbers, together with the time; another for every command, or for every batch.
        outages: recent periods in which the actor could not serve calls.
        legacy: whether the command was logged in format 3. This is the default, as stored moments of that format lack
            the field.
    """

    time_ns: int
    seed: int
    outages: Outages = ()
    legacy: bool = True

    def service_ns(self, since_ns: int) -> int:
        """Return how much log time has passed since ``since_ns``, not counting outages."""
        return self.time_ns - since_ns - downtime_ns(self.outages, since_ns)

    def lease_seconds_left(self, until: float, seconds: float) -> float:
        """Return the seconds left of a lease that was granted for ``seconds``, to end at ``until``."""
        left = until - self.time_ns / 1e9
        if not self.outages or math.isinf(until):
            return left
        return left + downtime_ns(self.outages, int((until - seconds) * 1e9)) / 1e9


MOST_RAISED = 1_000
"""Bytes of an exception that is raised on a trial; of a longer one only the beginning of its text is told."""
VERSIONED, WITH_MAIL = ENCODE((b"", b""))[:1], ENCODE((b"", b"", b""))[:1]
"""The first byte of a snapshot that says its version, and of one that has mail, too; no other one begins with these."""
HUGE = 1 << 24
"""Bytes of a snapshot that is restored without a copy, and after the old state has made room."""
NEVER = Moment(0, 0)
"""What a read sees of the world: nothing, for it does not enter the log."""


class StateTooLarge(UsageError):
    """There is no room for a state."""

    def __init__(self, size: int, most: int) -> None:
        super().__init__(
            f"the state would take {size} bytes, and may take {most}: remove something first, or give it more room, by "
            "state_bytes of the replicated actor or free memory of the machine"
        )


NO_STATE = b"none"
"""In place of the version of a class: there is no object yet."""


class OtherCode(EnvironmentProblem):
    """This process can not run the object's version of its class, so it can hold no replica."""


class NoRead(RayrdmaError, RuntimeError):
    """A method that only read may change the object since an upgrade, so it was not carried out. Exit code 65."""

    exit_code = 65


Call: TypeAlias = tuple[str, bytes, Moment]
"""What `StateMachine.call` takes."""

READS = "_rayrdma_reads"
"""The attribute of a method that changes nothing."""
UPGRADE, REFUSE = "upgrade the class", "refuse an upgrade"
"""Methods that every state machine has. The first one's argument is another version of it; the second one answers with
the exception that a call has raised as the leader tried it, and changes nothing."""
CLASS_VERSION = "version of the class"
"""A read that every state machine has: what the last upgrade was given; nothing before the first one."""


class StateMachine(Protocol):
    """What a replicated log applies its commands to."""

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Apply one command. An exception is an answer, too, and never raised."""

    def try_call(self, call: Call, most: int) -> int | bytes:
        """By how many bytes a call makes the state larger, or why it can not be made, as the arguments of `REFUSE`.

        It may not need more than ``most`` bytes for the state, unless that becomes smaller.
        """

    def try_read(self, method: str, arguments: bytes) -> bytes:
        """Why a read can not be made, as the arguments of `REFUSE`: it changes something. Nothing: it can."""
        return b""

    def try_arguments(self, method: str, arguments: bytes) -> bytes:
        """Why the arguments of a call can not be read, as those of `REFUSE`. Nothing: they can."""
        return b""

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        """What the command `UPGRADE` would do now: the digest that follows, or the arguments of `REFUSE`."""

    def digest(self) -> int:
        """64 bits, equal on all replicas whose state is equal."""

    def snapshot(self) -> bytes:
        """The whole state."""

    def pieces(self) -> Sequence[bytes]:
        """The same in pieces, if it is large."""
        return (self.snapshot(),)

    def restore(self, data: bytes) -> None:
        """Go on from a snapshot."""


def now() -> float:
    """Return seconds since 1970: the log time inside a replicated method, and `time.time` elsewhere.

    Log time is equal on all replicas and never decreases. It follows a step of the wall clock only gradually.

    Raises:
        UsageError: inside a method that only reads, which has no place in the log.
    """
    return time() if (machine := running("now()")) is None else machine.moment.time_ns / 1e9


def lease_seconds_left(until: float, seconds: float) -> float:
    """Return the seconds left of a lease that was granted or last renewed with ``until = now() + seconds``.

    The lease has expired if the result is not positive. Outages since the renewal do not count against it.

    Raises:
        UsageError: inside a read-only method, as `now` does.
    """
    machine = running("now()")
    return until - time() if machine is None else machine.moment.lease_seconds_left(until, seconds)


def random() -> Random:
    """A source of random numbers, as in ``random().choice(names)``; inside a replicated method equal on all replicas.

    Raises:
        UsageError: inside a method that only reads, which has no place in the log.
    """
    if (machine := running("random()")) is None:
        return _RANDOM
    moment = machine.moment
    if machine.generator is None or machine.drawn_at != moment:  # commands of one moment share a sequence
        # Stored batches are replayed with this seed, so its text must never change.
        machine.drawn_at, machine.generator = moment, Random(f"Moment(time_ns={moment.time_ns}, seed={moment.seed})")
    return machine.generator


def is_inside() -> bool:
    """Whether a replicated method is running here."""
    return _MACHINE.get(None) is not None


def call_inside(name: str, origin: str, method: str, arguments: bytes) -> bytes:
    """Inside a replicated method, call another object, if both are members of one pool. Else raise UsageError.

    Args:
        origin: of that object; empty if it is in no pool.
    """
    return _MACHINE.get().call_neighbour(name, origin, method, arguments)


def expect_outside(what: str = "replicated actors") -> None:
    """Raise UsageError inside a replicated method: each replica would call, and again whenever it repeats the log."""
    if (machine := _MACHINE.get(None)) is not None:
        raise _no_calls(machine, what)


def expect_no_step(what: str) -> None:
    """Raise UsageError inside a replicated method, which can not do this with its neighbours either."""
    if (machine := _MACHINE.get(None)) is not None:
        raise UsageError(f"a method of {type(machine.value).__name__} can not {what}; have its caller do that")


def _no_calls(machine: ObjectMachine, what: str) -> UsageError:
    return UsageError(
        f"a method of {type(machine.value).__name__} can not call {what}, for each replica would; "
        "say rayrdma.send(other.method, ...), or return what is to be done, and have the caller do it"
    )


class ObjectMachine:
    """Lets any object be replicated: its public methods are the commands.

    Exceptions are answers. Only SystemExit and KeyboardInterrupt go through where they may come from signals: the
    replica ends, where it might otherwise go on with half a command.

    Args:
        value: the object in its first state, equal on all replicas. It belongs to the machine from now on.
        signalled: whether a signal can interrupt who calls now.
        load: has this process run a version of the class from now on, as `UPGRADE` got it, and returns it; given
            nothing, that of the object in its first state.
        version: of the class, as the last upgrade was given it; `NO_STATE` if the machine begins with a snapshot.
    Attributes:
        failure: the exception of an upgrade that could not be carried out here.
        vetted: whether a leader has seen by `try_arguments` that the arguments of each command can be read.
        mail: the object's messages; ``waiting`` is how many there were as the present method began.
        outgoing: what that method has sent and cancelled so far.
    Raises:
        UsageError: a part of it can not be copied to other replicas; the message names the attribute.
    """

    def __init__(
        self,
        value: Any,
        signalled: Callable[[], bool] = lambda: True,
        load: Callable[[bytes], type] | None = None,
        version: bytes = b"",
    ) -> None:
        if value is not None:
            expect_copies(value)
        self._signalled, self._loads = signalled, load or _only_first
        self.failure, self.vetted = "", False
        self._become(value, version)
        self.mail, self.waiting = Mail(), 0

    def _load(self, version: bytes) -> type:
        return self._loads(version)

    def _become(self, value: Any, version: bytes) -> None:
        self.value, self.version = value, version
        self._tried: tuple[bytes, Any] | None = None  # an upgrade, and what it makes of the present state
        kind: type = type(value)
        self._can_cache = cached_names(kind)
        self._note_cached()
        self._methods: dict[str, Callable[..., Any]] = {}
        self.moment = Moment(0, 0)
        self.outgoing: list[Outgoing] = []
        self.drawn_at: Moment | None = None
        self.generator: Random | None = None

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Call a method of the object with what `pack` made; `unpack` gives what it returned or raised."""
        if method.startswith(MAIL):
            return self._call_mail(arguments, moment)
        self.moment, self.waiting = moment, self.mail.waiting
        if self._tried is not None and method != UPGRADE and moment is not NEVER:
            self._tried = None
        if self._can_cache and moment is not NEVER:
            self._forget_reads()
        before = _MACHINE.set(self)
        try:
            return self.carry_out(method, arguments)
        except BaseException as error:
            if isinstance(error, OtherCode) or (
                isinstance(error, SystemExit | KeyboardInterrupt) and self._signalled()
            ):
                raise
            return raised(error)
        finally:
            _MACHINE.reset(before)
            if self._can_cache and moment is not NEVER:
                self._note_cached()
            if self.outgoing:
                self.mail.post(self.outgoing, moment.time_ns)
                self.outgoing = []

    @contextmanager
    def inside(self, moment: Moment) -> Iterator[None]:
        """Have what runs in this block count as a method of the object, at this moment."""
        self.moment, self.waiting, before = moment, self.mail.waiting, _MACHINE.set(self)
        if moment is not NEVER:
            self._forget_reads()
        try:
            yield
        finally:
            _MACHINE.reset(before)
            if moment is not NEVER:
                self._note_cached()

    def call_neighbour(self, name: str, origin: str, method: str, arguments: bytes) -> bytes:
        """Raise UsageError: an object that has processes of its own has no neighbours."""
        if origin:
            raise UsageError(
                f"{name!r} is in a pool, and this {type(self.value).__name__} is not: it has no shares, or was moved, "
                "as its status() says; say rayrdma.send(other.method, ...)"
            )
        raise _no_calls(self, "replicated actors")

    @property
    def mails(self) -> dict[str, Mail]:
        """Its mail, as a pool has those of its members."""
        return {"": self.mail}

    @property
    def news(self) -> int:
        """As that of its mail; 0: no message waits."""
        return self.mail.news if self.mail.waiting else 0

    def _call_mail(self, arguments: bytes, moment: Moment) -> bytes:
        """Carry out a courier's command."""
        command = read_command(load(arguments)[0][0])
        answer: Sequence[Message | Receipt] | None = ()
        if isinstance(command, Receive):
            # Each message has a moment of its own, which no command has.
            first = (1 << 72) + moment.seed * TOGETHER
            moments = (msgspec.structs.replace(moment, seed=first + place) for place in range(TOGETHER))
            is_own = not command.sender
            answer = self.mail.receive(command, lambda message: self._receive(message, next(moments), is_own))
        elif isinstance(command, Collect):
            answer = self.mail.collect(command, moment.time_ns)
        elif isinstance(command, Forget):
            self.mail.forget(command)
        else:
            self.mail.fall_due(moment.time_ns)
        return dump(ENCODE(answer), "the answer")

    def _receive(self, message: Message, moment: Moment, is_own: bool) -> Receipt:
        if is_own and not moment.legacy:
            message = for_current_version(message, type(self.value))
        arguments = message.arguments
        try:
            if message.answer:
                arguments = with_answer(self._read(arguments, self.vetted), self._read(message.answer, self.vetted))
        except OtherCode:
            raise
        except Exception as error:
            answer = raised(error)
        else:
            answer = self.call(message.method, arguments, moment)
        return Receipt(message.number, answer if message.then else b"", error_in(answer))

    def _note_cached(self) -> None:
        """All replicas have in their caches what is there now."""
        self._cached = self._can_cache and self._can_cache & getattr(self.value, "__dict__", {}).keys()

    def _forget_reads(self) -> None:
        """Drop what reads have cached since then, before other methods use it: other replicas need not have it."""
        for name in self._can_cache - self._cached:
            getattr(self.value, "__dict__", {}).pop(name, None)

    def carry_out(self, method: str, arguments: bytes) -> bytes:
        """What a method returns, packed. What it raises is raised."""
        args, kwargs = self._read(arguments, self.vetted and self.moment is not NEVER)
        if self.version and self.moment is NEVER:
            self._expect_read(method)
        return dump((self._methods.get(method) or self._find(method))(*args, **kwargs), "the answer")

    def _read(self, arguments: bytes, vetted: bool) -> Any:
        try:
            return load(arguments)
        except Exception as error:
            if vetted and isinstance(error, LACKING):  # to go on without the call would take back its answer
                raise OtherCode(
                    f"the arguments of a call that was carried out can not be read here: {error}; install that again"
                ) from None
            raise unreadable(error)(
                f"the call was not carried out, for replicas can not read its arguments: {error}; import that where "
                "the class is written, and upgrade the object"
            ) from None

    def try_arguments(self, method: str, arguments: bytes) -> bytes:
        """Why the arguments of a call can not be read here: a module or a class is missing."""
        packed = [arguments]
        if method.startswith(MAIL) and isinstance(command := read_command(load(arguments)[0][0]), Receive):
            packed = [data for message in command.messages for data in (message.arguments, message.answer)]
        for data in filter(may_import, packed):
            try:
                with self.inside(NEVER):
                    self._read(data, vetted=False)
            except LACKING as error:
                return pack((raised(error, MOST_RAISED),))
            except (Exception, SystemExit):
                pass  # each replica answers with that
        return b""

    def _expect_read(self, method: str) -> None:
        """See to it that whoever knows an older version changes nothing outside of the log."""
        if method not in (CLASS_VERSION, REFUSE) and not getattr(
            inspect.getattr_static(self.value, method, None), READS, False
        ):
            raise NoRead(f"{method} may change the object since that was upgraded; get the handle anew")

    def _find(self, method: str) -> Callable[..., Any]:
        if method in (UPGRADE, REFUSE, CLASS_VERSION):
            return self._upgrade if method == UPGRADE else unpack if method == REFUSE else lambda: self.version
        # That of the class: if the object has put another one in its place, replicas would call that from then on only
        # if they began with a later snapshot.
        kind: type = type(self.value)
        found = self._methods[method] = _command_of(kind, method).__get__(self.value, kind)
        return found  # type: ignore[no-any-return]

    def try_call(self, call: Call, most: int) -> int | bytes:
        """By how much a call makes a copy larger, or why it can not be made: what it makes of that can not be kept."""
        if call[0] == MAIL:  # it calls no method, and an object that is full gets rid of its messages so
            return 0
        if call[0].startswith(MAIL) and getattr(read_command(load(call[1])[0][0]), "sender", None) == "":
            most += len(call[1])  # these messages are in its own state, and leave it next
        machine = copy(self)
        try:
            machine.restore(self.snapshot())
            before = sum(map(len, machine.pieces()))  # equal objects may be other bytes
            shared = of_class(type(machine.value))
            answer = machine.call(*call)
            expect_same(shared)
            after = sum(map(len, machine.pieces()))  # not a snapshot: the machine may have no room for it
        except UsageError as error:
            why = UsageError(f"{type(self.value).__name__}.{call[0]} was not carried out, for {error}")
        else:
            if isinstance(said := load(answer), Raised) and said.text.startswith("MemoryError"):
                return pack((answer,))  # replicas on other machines may have room for it
            if after <= max(before, most):
                return max(1, after - before)  # a method that doubles what is there may make nothing of nothing
            why = StateTooLarge(after, most)
        return pack((raised(why, MOST_RAISED),))

    def try_read(self, method: str, arguments: bytes) -> bytes:
        """Why a read can not be made: it changes a copy."""
        machine = copy(self)
        try:
            state = self.snapshot()
            for look in machine.snapshot, machine.digest:  # which takes longer, but equal objects may be other bytes
                machine.restore(state)
                before = look()
                machine.call(method, arguments, NEVER)
                if look() == before:
                    return b""
        except UsageError:  # there is something in it that can not be copied, of which whoever writes will hear
            return b""
        name = type(self.value).__name__
        kept = dict(parts(name, self.value))
        changed = (part for part, value in parts(name, machine.value) if digest(value) != digest(kept.get(part, ...)))
        why = f"{name}.{method} changes {next(changed, name)}; leave out its @rayrdma.read"
        return pack((raised(UsageError(why)),))

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        """What the command `UPGRADE` would do now: the digest of the object that it makes, or its exception."""
        self.moment = moment
        self._forget_reads()
        before = _MACHINE.set(self)
        try:
            (version,), _ = load(arguments)
            value = self._converted(version, trial=True)
            self._tried = version, value
            return digest(value) ^ self.mail.digest()
        except OtherCode:  # another process may have it
            raise
        except Exception as error:
            return pack((raised(error, MOST_RAISED),))
        finally:
            _MACHINE.reset(before)

    def _upgrade(self, version: bytes) -> None:
        tried, value = self._tried or (None, None)
        try:
            value = value if tried == version else self._converted(version)
        except Exception as error:
            self.failure = f"{type(error).__name__}: {error}"
            raise
        self._load(version)
        self._become(value, version)

    def _converted(self, version: bytes, trial: bool = False) -> Any:
        """Return the object as another version of its class has it. That version is loaded only meanwhile.

        Args:
            trial: whether to check the waiting messages, too. Only a dry run may: a logged upgrade must never fail.
        """
        try:
            kind = self._load(version)
            self._load(self.version)
            taken = TakenApart(self.value, kind)
            self._load(version)
            value = taken.made_anew()
            expect_copies(value)
            if trial:
                check_waiting(self.mail, value, lambda: self._load(version), lambda: self._load(self.version))
            if self.outgoing:
                raise UsageError("an upgrade can not send or cancel messages; call a method after it that does")
            return value
        finally:
            self.outgoing = []
            self._load(self.version)

    def digest(self) -> int:
        """64 bits, equal on all replicas whose object is equal: see `rayrdma.replication.serde.digest`.

        Raises:
            UsageError: a method put something into the object that can not be copied; the message names the attribute.
        """
        try:
            return digest(self.value) ^ self.mail.digest()
        except Exception:
            expect_copies(self.value)
            raise

    def snapshot(self) -> bytes:
        """The object, pickled, with its version and its mail. Raises UsageError as `digest` does."""
        return join_snapshot(self.version, self.packed(), self.mail.snapshot())

    def pieces(self) -> Sequence[bytes]:
        """The snapshot in pieces, of which the long ones are those that the object itself has: so they take no room."""
        self._forget_reads()
        for pickler in pickling.Pickler, pickling.CloudPickler:  # as `dump` does
            pieces: list[bytes] = []
            file = SimpleNamespace(write=lambda piece, add=pieces.append: add(bytes(piece)))  # copies what can change
            try:
                pickler(file, pickle.HIGHEST_PROTOCOL).dump(self.value)
            except Exception:
                continue
            if pickler is pickling.CloudPickler or all(piece.find(b"__main__") < 0 for piece in pieces):
                if sum(map(len, pieces)) < HUGE:  # a larger state is checked when it is stored
                    check_loads(self.value, b"".join(pieces))
                if mail := self.mail.snapshot():
                    return WITH_MAIL, ENCODE(self.version), *Pieces(pieces).encoded, ENCODE(mail)
                return (VERSIONED, ENCODE(self.version), *Pieces(pieces).encoded) if self.version else pieces
        return (self.snapshot(),)  # which says why not

    def packed(self) -> bytes:
        """The object alone, pickled."""
        self._forget_reads()
        try:
            return dump(self.value, type(self.value).__name__)
        except UsageError:
            expect_copies(self.value)
            raise

    def restore(self, data: bytes) -> None:
        """Go on with the object of a snapshot.

        Raises:
            UsageError: it can not be read, or is of another class.
        """
        name = type(self.value).__name__
        try:
            version, data, mail = split_snapshot(data)
            if version != self.version:
                name = self._load(version).__name__
            if len(data) > HUGE:
                self._become(None, version)
            value = load_snapshot(data)
        except Exception as error:
            raise UsageError(
                f"the snapshot of {name} can not be read: {error}; use the code that wrote it, or restore another one"
            ) from error
        if type(value).__name__ != name:  # a class that was sent by value is another one in each process
            raise UsageError(f"the snapshot holds a {type(value).__name__}, not a {name}; restore one of this log")
        self._become(value, version)
        self.mail = Mail(mail)


GIVES_WAY = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
"""What no command may be: other commands would run before it ends."""

_MACHINE: ContextVar[ObjectMachine] = ContextVar("the machine that runs a command")


_RANDOM = Random()
"""For who asks outside of replicated methods."""


def running(what: str) -> ObjectMachine | None:
    """The machine that runs a command here; None: no replicated method is running."""
    machine = _MACHINE.get(None)
    if machine is not None and machine.moment is NEVER:
        raise UsageError(f"{what} needs a place in the log, which a method with @rayrdma.read has not; leave that out")
    return machine


def is_command(member: Any) -> bool:
    """Whether a public member of a class can be called by commands."""
    return inspect.isroutine(member) and not any(gives(member) for gives in GIVES_WAY)


@lru_cache(maxsize=4096)
def _command_of(kind: type, method: str) -> Any:
    if method.startswith("_") or not is_command(getattr(kind, method, None)):
        there = [name for name in dir(kind) if not name.startswith("_") and is_command(getattr(kind, name))]
        raise AttributeError(
            f"{kind.__name__} has no method {method!r} that can be replicated; it has "
            f"{', '.join(there) or 'none'} (public ones, neither async nor generators)"
        )
    return inspect.getattr_static(kind, method)


def _only_first(version: bytes) -> type:
    raise UsageError("this state machine has no other version of its class")


def join_snapshot(version: bytes, state: bytes, mail: bytes) -> bytes:
    """A snapshot of an `ObjectMachine`. Without an upgrade and without mail it is the pickled object alone."""
    return ENCODE((version, state, mail)) if mail else ENCODE((version, state)) if version else state


def split_snapshot(snapshot: bytes) -> tuple[bytes, bytes, bytes]:
    """What `join_snapshot` was given."""
    if snapshot[:1] not in (VERSIONED, WITH_MAIL):
        return b"", snapshot, b""
    version, state, *mail = msgspec.msgpack.decode(snapshot, type=list[bytes])
    return version, state, b"".join(mail)
