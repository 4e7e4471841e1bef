"""One of the objects that share a log, and steps over several of them: see `rayrdma.replication.pools.pool_machine`.

A member's state is a pickle, and the calls that it has had since. That is enough to take a step back, and to write a
snapshot of the pool also if one member has something in it that can not be pickled.
"""

from __future__ import annotations

import pickle
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from types import SimpleNamespace
from typing import Any, TypeAlias

from msgspec.structs import replace

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.consensus.interface import NEVER, Moment, OtherCode
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass, key_of, read_class
from rayrdma.replication.serde import pickling
from rayrdma.replication.serde.calls import may_import
from rayrdma.replication.serde.conversion import has_module, lacking_field
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.values import dump, expect_copies, load
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.outbox import Mail, removed_positions
from rayrdma.replication.state_machine.outbox_records import Outgoing

CALL_BYTES, KEPT_BYTES = 64, 1 << 14
"""What a call counts for beside its arguments, and the bytes of calls after which a small state is pickled anew."""
POOLED_REF_MODULE = b"rayrdma.actors.objects.refs.pooled_ref"
"""The module that the pickle of a pooled actor's handle names."""
_OLD_POOLED_REF_MODULE = b"rayrdma.actors.objects.member_info"
"""The name of that module in pickles that 5ff93e9 stored."""

PastCall: TypeAlias = tuple[str, bytes, Moment, *tuple[int, ...]]
"""A method, its arguments and its moment, followed by its `removed_positions`."""
Load: TypeAlias = Callable[[bytes, bool], type]
"""Gives the class of some code, and has this process import its modules from now on; with True no other class's."""


def has_pooled_handle(pickled: bytes) -> bool:
    """Return whether a pickle may contain the handle of a pooled actor."""
    return pickled.find(b"rayrdma.actors.") >= 0 and (POOLED_REF_MODULE in pickled or _OLD_POOLED_REF_MODULE in pickled)


def apart(name: str) -> UsageError:
    """The error of a step over an object that is not in the pool."""
    return UsageError(
        f"{name!r} is not in the pool of this step: it has ended, has processes of its own, has other shares, or is "
        "not stored in the same place, as without a name; its status() says which, and rayrdma.send reaches any object"
    )


class Notes:
    """Where a process notes whose code it runs, so that others know after its end (N1). These notes are kept nowhere.

    Attributes:
        suspects: why members must not run here any more, by their origins.
    """

    def __init__(self) -> None:
        self.suspects: dict[str, str] = {}

    def note(self, origin: str, method: str, seconds: float, arguments: bytes = b"") -> None:
        """A method begins. If it takes longer than so many seconds, this process may be ended."""

    def nest(self, origin: str = "", method: str = "") -> None:
        """That method calls this one of a neighbour now; without arguments: it runs itself again."""

    def clear(self) -> None:
        """It has ended."""

    def look(self) -> None:
        """Find the suspects by what other processes have left."""

    def accuse(self, origin: str, why: str) -> None:
        """Have a member moved, whoever leads."""
        self.suspects[origin] = why


class Member(ObjectMachine):
    """A member that is awake.

    Attributes:
        since: the calls that the record's state lacks.
        weight: the bytes of the commands that the record lacks.
        running: whether one of its methods has begun, and not ended.
    Raises:
        OtherCode: this process can not load it.
    """

    def __init__(self, home: Members, record: MemberRecord, pooled: PooledClass, mail: Mail) -> None:
        super().__init__(None, home.signalled)
        self.home, self.record, self.pooled, self.mail, self.vetted = home, record, pooled, mail, True
        self.since: list[PastCall] = pickle.loads(record.since) if record.since else []
        self.weight, self.running, self._repeats = 0, False, False
        self.go_back()

    def _load(self, version: bytes) -> type:
        return self.home.load((read_class(version) if version else self.pooled).code, True)

    def use_modules(self) -> type:
        """Have this process import what the member's class needs, and return that."""
        return self.home.load(self.pooled.code, False)

    def go_back(self) -> None:
        """Forget what the present call has done so far. Raises OtherCode if this process can not load the state."""
        self.outgoing = []
        try:
            self._become(load_state(self.record.state, self.use_modules()), b"")
        except Exception as error:
            raise OtherCode(f"{self.record.name!r} can not be loaded in its pool: {error}") from error
        self._repeats = True
        try:
            for method, arguments, moment, *removed in self.since:
                self.mail.repeating = {*removed}
                with suppress(Exception, SystemExit):  # it raised that before, and what it did until then has stayed
                    self.run(method, arguments, moment)
                self.outgoing = []  # the mail has these already
        finally:
            self._repeats, self.mail.repeating = False, None

    def _remember(self, method: str, arguments: bytes, moment: Moment) -> None:
        """Add the call that has just run to those that `go_back` repeats."""
        removed = removed_positions(self.outgoing) if self.outgoing else ()
        self.since.append((method, arguments, moment, *removed))

    def become(self, state: bytes, outgoing: list[Outgoing]) -> None:
        """Go on with a value that was `pickled` within the present step, and with what it had sent by then."""
        self._become(load_state(state, self.use_modules()), b"")
        self.outgoing = outgoing

    def pack(self) -> None:
        """Bring the record up to date.

        Raises:
            UsageError: the value can not be pickled. The record has the calls instead.
        """
        try:
            if self.since:
                self.keep(self.pickled())
        finally:
            self.save()

    def pickled(self) -> bytes:
        """The value as it is now. Raises UsageError, which names the attribute that can not be copied."""
        self._forget_reads()
        if not self.record.watched:
            return pack_state(self.value)
        kind = self.use_modules()
        state = pack_state(self.value)
        try:
            load_state(state, kind)  # else the record would have something that nobody can begin with
        except Exception as error:
            expect_copies(self.value)
            raise UsageError(f"{kind.__name__} can not be copied to other replicas: {error}") from error
        return state

    def keep(self, state: bytes) -> None:
        """Have the record begin with the present value."""
        self.home.size += len(state) - len(self.record.state)
        self.record.state, self.record.since, self.since = state, b"", []

    def save(self) -> None:
        """Bring the record up to date without running any code of the class."""
        record, mail = self.record, self.mail.snapshot()
        self.home.size += len(mail) - len(record.mail)
        record.mail, record.since, self.weight = mail, pickle.dumps(self.since) if self.since else b"", 0

    def carry_out(self, method: str, arguments: bytes) -> bytes:
        """What a method returns, packed. If it has called other members and raises, nothing has changed."""
        moment, home, self.running = self.moment, self.home, True
        if moment is not NEVER and has_pooled_handle(arguments):
            self.record.social = True
        try:
            answer = super().carry_out(method, arguments)
        except BaseException as error:
            if home.step:
                home.roll_back()
            elif moment is not NEVER and self.record.atomic:
                self.go_back()
                self.weight += KEPT_BYTES  # so the next exception has no calls to repeat
            elif moment is not NEVER and not isinstance(error, OtherCode):
                self._remember(method, arguments, moment)
            raise
        finally:
            self.running = False
        if home.step:
            home.commit(moment)
        elif moment is not NEVER:
            self._remember(method, arguments, moment)
        return answer

    def run(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Carry out a method as a part of a step. What it raises is raised, and what it sends waits."""
        self.running = True
        try:
            with self.inside(moment):
                return super().carry_out(method, arguments)
        finally:
            self.running = False

    def call_neighbour(self, name: str, origin: str, method: str, arguments: bytes) -> bytes:
        """Call another member from a method of this one: both are in one step from now on."""
        if self.moment is not NEVER:
            # N3 relies on the first. Calls that are repeated were no steps, so they have met the same refusal.
            if not self.record.social or self._repeats:
                raise apart(name)
            self.home.step.setdefault(self.record.origin, self)
        try:
            return self.home.run(name, origin, method, arguments, self.moment)
        finally:
            self.use_modules()

    def _upgrade(self, version: bytes) -> None:
        value = self._converted(version)
        self._load(version)
        if why := lacking_field(value):
            self._load(b"")
            raise EnvironmentProblem(f"nothing was upgraded: {why}")
        self.keep(pack_state(value))
        self.pooled, self.record.key = read_class(version), key_of(version)
        self._become(value, b"")
        self.home.step[self.record.origin] = self  # so that the upgrade is not among the calls that are repeated


class Members(ABC):
    """Members that can take a step together.

    Args:
        signalled: as `ObjectMachine` takes it.
    Attributes:
        awake: by their origins.
        step: the members that the present step has reached, by their origins; empty if a method is alone.
        size: of all records, in bytes.
        read_lately: members with a ttl that a read of a neighbour has reached here, of which the log does not know yet.
    """

    def __init__(self, load: Load, signalled: Callable[[], bool], notes: Notes) -> None:
        self.load, self.signalled, self.notes = load, signalled, notes
        self.awake: dict[str, Member] = {}
        self.step: dict[str, Member] = {}
        self.size = 0
        self.read_lately: set[str] = set()
        self._doom: Exception | None = None  # takes the present step back, also if a method catches it
        self._runs: list[tuple[str, str]] = []  # the methods that others have called, and that have not ended
        self._parts = 0  # how many have begun

    @abstractmethod
    def wake(self, origin: str) -> Member | None:
        """The member of this origin; None: it takes no calls here."""

    def changed(self, member: Member, time: int) -> None:
        """A command of this time has reached a member."""
        member.record.used = time
        member.record.changes += 1

    def run(self, name: str, origin: str, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Carry out a method as a part of the present step."""
        try:
            # What a replica suspects changes no command, but nothing depends on a read.
            member = None if moment is NEVER and origin in self.notes.suspects else self.wake(origin)
            if member is None:
                raise apart(name)
            if member.running:
                raise UsageError(
                    f"{name!r} can not be called while one of its methods runs; say self.{method}(...), or rayrdma.send"
                )
            if moment is not NEVER:
                self.step.setdefault(origin, member)
                moment = replace(moment, seed=moment.seed + (1 + [*self.step].index(origin) << 80))
            elif not member.pooled.methods.get(method):
                raise UsageError(f"a method with @rayrdma.read can not call {method}, which may change {name!r}")
            elif member.record.ttl:
                self.read_lately.add(origin)
            return self._run(member, method, arguments, moment)
        except OtherCode as error:
            self._doom = error if self.step else None
            raise

    def _run(self, member: Member, method: str, arguments: bytes, moment: Moment) -> bytes:
        record = member.record
        if moment is not NEVER:
            record.social |= has_pooled_handle(arguments)
            record.watched |= may_import(arguments)
        self._parts = parts = self._parts + 1
        self._runs.append((record.origin, method))
        self.notes.nest(record.origin, method)
        before = None
        try:
            member.use_modules()
            before = (member.pickled(), member.outgoing[:]) if record.atomic and moment is not NEVER else None
            return member.run(method, arguments, moment)
        except Exception as error:
            if before is not None and self._parts == parts:  # its caller may go on
                member.become(*before)
            elif before is not None:  # it has called others, whose part can not be taken back alone
                self._doom = self._doom or error
            raise
        finally:
            self._runs.pop()
            self.notes.nest(*self._runs[-1] if self._runs else ())

    def commit(self, moment: Moment) -> None:
        """End the present step. Each state is pickled, for no member can repeat its part without the others.

        Raises:
            UsageError: one of them can not be, and nothing has changed.
        """
        try:
            if self._doom is not None:
                raise self._doom
            states = [member.pickled() for member in self.step.values()]
        except Exception:
            self.roll_back()
            raise
        step, self.step = self.step, {}
        social = any(member.record.social for member in step.values())  # one may have given another a handle
        for member, state in zip(step.values(), states, strict=True):
            member.keep(state)
            member.record.social = social
            member.mail.post(member.outgoing, moment.time_ns)
            member.outgoing = []
            member.weight += CALL_BYTES
            self.changed(member, moment.time_ns)

    def roll_back(self) -> None:
        """End the present step as if it had never begun.

        Raises:
            OtherCode: it has failed only in this process, so this replica must not go on.
        """
        step, self.step, doom, self._doom = self.step, {}, self._doom, None
        for member in step.values():
            member.go_back()
        if isinstance(doom, OtherCode):
            raise doom

    def together(self, calls: Iterable[tuple[str, str, str, bytes]], moment: Moment) -> list[bytes]:
        """Carry out all of these calls, as `run` takes them, or none."""
        try:
            answers = [self.run(*call, moment) for call in calls]
        except BaseException:
            self.roll_back()
            raise
        self.commit(moment)
        return answers


_KIND: ContextVar[type] = ContextVar("the class of the state that is loaded")


def own_class() -> type:
    """Stands in a state for the member's class."""
    return _KIND.get()


class _WithoutClass:
    """Has a pickler leave out a class that no module has: else each of its objects would have a copy of it."""

    kind: type

    def reducer_override(self, part: Any) -> Any:
        if part is self.kind:
            return own_class, ()
        return super().reducer_override(part)  # type: ignore[misc]


class _Pickler(_WithoutClass, pickling.Pickler):
    pass


class _CloudPickler(_WithoutClass, pickling.CloudPickler):
    pass


def pack_state(value: Any) -> bytes:
    """A member's value for its record. Raises UsageError, which names the attribute that can not be pickled."""
    with suppress(UsageError):
        if has_module(type(value)):
            return dump(value, "it")
    for kind in _Pickler, _CloudPickler:  # as `dump` does
        pieces: list[bytes] = []
        pickler = kind(SimpleNamespace(write=pieces.append), pickle.HIGHEST_PROTOCOL)
        pickler.kind = type(value)
        with suppress(Exception):
            pickler.dump(value)
            state = b"".join(pieces)
            if kind is _CloudPickler or b"__main__" not in state:
                return state
    expect_copies(value)
    return dump(value, type(value).__name__)


def first_state(value: Any) -> bytes:
    """The same for a new member, if a copy of it is equal."""
    state = pack_state(value)
    with suppress(Exception):
        if digest(load_state(state, type(value))) == digest(value):
            return state
    expect_copies(value)  # which says why not, but takes long
    return state


def load_state(state: bytes, kind: type) -> Any:
    """What `pack_state` was given."""
    before = _KIND.set(kind)
    try:
        return load(state)
    finally:
        _KIND.reset(before)
