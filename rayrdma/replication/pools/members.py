"""A loaded member of a pool (a pooled actor), and transactions over several members.

A member's record holds a pickle of its state, and the calls that it has executed since then are kept too. That is
enough to roll back a transaction, and to snapshot the pool even if one member holds a value that cannot be pickled.

``origin`` is a member's actor id. The rules N1 to N3 are defined in `rayrdma.replication.pools.pool_machine`.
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

CALL_BYTES = 64
"""The size that each call counts for in addition to its arguments, when deciding whether to pickle a state again."""
KEPT_BYTES = 1 << 14
"""A state is pickled again when the calls since its last pickle exceed both this size and the state's own size."""
POOLED_REF_MODULE = b"rayrdma.actors.objects.refs.pooled_ref"
"""The module name that appears in the pickle of a pooled actor's handle."""
_OLD_POOLED_REF_MODULE = b"rayrdma.actors.objects.member_info"
"""The name of that module in pickles that release 5ff93e9 stored."""

PastCall: TypeAlias = tuple[str, bytes, Moment, *tuple[int, ...]]
"""A call to replay in a rollback: its method, arguments and moment, then the indexes of its successful cancellations.
"""
Load: TypeAlias = Callable[[bytes, bool], type]
"""A function that makes this process import a code bundle's modules from now on, and returns the bundle's class.

If its second argument is True, the modules of other classes are hidden, as an upgrade requires.
"""


def has_pooled_handle(pickled: bytes) -> bool:
    """Return whether a pickle may contain the handle of a pooled actor."""
    return pickled.find(b"rayrdma.actors.") >= 0 and (POOLED_REF_MODULE in pickled or _OLD_POOLED_REF_MODULE in pickled)


def apart(name: str) -> UsageError:
    """Return the error for a transaction or nested call that involves an actor outside the pool."""
    return UsageError(
        f"{name!r} is not in the pool of this transaction: it was stopped, is stand-alone, or has another pool= or "
        "storage path (unnamed actors have none), as its status() shows; use rayrdma.send, which reaches any actor"
    )


class Notes:
    """Records which member's code this process is running, so that others can blame that member if it hangs or dies
    (N1).

    This base class records nothing. On Ray, a subclass writes markers to shared memory, where a watchdog reads them.

    Attributes:
        suspects: the members that must no longer run in the pool: the reason, by actor id.
    """

    def __init__(self) -> None:
        self.suspects: dict[str, str] = {}

    def note(self, origin: str, method: str, seconds: float, arguments: bytes = b"") -> None:
        """Record that a member's method starts. If it runs for longer than ``seconds``, this process may be killed."""

    def nest(self, origin: str = "", method: str = "") -> None:
        """Record that the running method calls another member's method; without arguments, that it has returned."""

    def clear(self) -> None:
        """Record that the running method has ended."""

    def look(self) -> None:
        """Update ``suspects`` from the markers that other processes have left behind."""

    def accuse(self, origin: str, why: str) -> None:
        """Mark a member as a suspect, with a reason, so that this or any later leader moves it out of the pool."""
        self.suspects[origin] = why


class Member(ObjectMachine):
    """A member whose instance is loaded in memory.

    Attributes:
        home: the set of members that this one belongs to.
        since: the calls that were executed after the record's state was pickled.
        weight: the total size in bytes of the commands since the record was last updated.
        running: whether one of the member's methods is executing.
    Raises:
        OtherCode: this process cannot load the member's class or state.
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
        """Make this process import the modules of the member's class version from now on, and return the class."""
        return self.home.load(self.pooled.code, False)

    def go_back(self) -> None:
        """Undo the current call by reloading the record's state and replaying the earlier calls since it was pickled.

        Raises:
            OtherCode: this process cannot load the state.
        """
        self.outgoing = []
        try:
            self._become(load_state(self.record.state, self.use_modules()), b"")
        except Exception as error:
            raise OtherCode(f"{self.record.name!r} cannot be loaded in its pool: {error}") from error
        self._repeats = True
        try:
            for method, arguments, moment, *removed in self.since:
                self.mail.repeating = {*removed}
                # The call raised the same exception originally, and its changes up to that point were kept.
                with suppress(Exception, SystemExit):
                    self.run(method, arguments, moment)
                self.outgoing = []  # the original execution has already put these messages in the outbox
        finally:
            self._repeats, self.mail.repeating = False, None

    def _remember(self, method: str, arguments: bytes, moment: Moment) -> None:
        """Add the call that has just run to the calls that `go_back` replays."""
        removed = removed_positions(self.outgoing) if self.outgoing else ()
        self.since.append((method, arguments, moment, *removed))

    def become(self, state: bytes, outgoing: list[Outgoing]) -> None:
        """Roll back to a savepoint in the current transaction: a `pickled` state and the messages sent until then."""
        self._become(load_state(state, self.use_modules()), b"")
        self.outgoing = outgoing

    def pack(self) -> None:
        """Pickle the current state and outbox into the record.

        Raises:
            UsageError: the state cannot be pickled. The record then holds the calls since the last pickle instead.
        """
        try:
            if self.since:
                self.keep(self.pickled())
        finally:
            self.save()

    def pickled(self) -> bytes:
        """Return the current state, pickled. If it cannot be copied, raise a UsageError that names the attribute."""
        self._forget_reads()
        if not self.record.watched:
            return pack_state(self.value)
        cls = self.use_modules()
        state = pack_state(self.value)
        try:
            load_state(state, cls)  # check that it loads, or no replica could ever restore the record
        except Exception as error:
            expect_copies(self.value)
            raise UsageError(f"{cls.__name__} cannot be copied to other replicas: {error}") from error
        return state

    def keep(self, state: bytes) -> None:
        """Store a pickle of the current state in the record, and discard the calls that it now includes."""
        self.home.size += len(state) - len(self.record.state)
        self.record.state, self.record.since, self.since = state, b"", []

    def save(self) -> None:
        """Save the outbox and the calls since the last pickle in the record. This runs no user code."""
        record, mail = self.record, self.mail.snapshot()
        self.home.size += len(mail) - len(record.mail)
        record.mail, record.since, self.weight = mail, pickle.dumps(self.since) if self.since else b"", 0

    def carry_out(self, method: str, arguments: bytes) -> bytes:
        """Call a method and return its packed result.

        If the method calls other members, it becomes a transaction, which commits when it returns and rolls back if it
        raises. An atomic member also rolls back a method that raises on its own.
        """
        moment, home, self.running = self.moment, self.home, True
        if moment is not NEVER and has_pooled_handle(arguments):
            self.record.social = True
        try:
            result = super().carry_out(method, arguments)
        except BaseException as error:
            if home.step:
                home.roll_back()
            elif moment is not NEVER and self.record.atomic:
                self.go_back()
                # Have the state pickled early, so that the next rollback has no calls to replay.
                self.weight += KEPT_BYTES
            elif moment is not NEVER and not isinstance(error, OtherCode):
                self._remember(method, arguments, moment)
            raise
        finally:
            self.running = False
        if home.step:
            home.commit(moment)
        elif moment is not NEVER:
            self._remember(method, arguments, moment)
        return result

    def run(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Call a method in a transaction or a replay. Exceptions propagate, and its messages are not posted yet."""
        self.running = True
        try:
            with self.inside(moment):
                return super().carry_out(method, arguments)
        finally:
            self.running = False

    def call_neighbour(self, name: str, origin: str, method: str, arguments: bytes) -> bytes:
        """Call another member from a method of this one. Unless the call is a read, both join one transaction."""
        if self.moment is not NEVER:
            # Only a member marked ``social`` may reach others, because the commands of any other member can be deferred
            # (N3). A replayed call was never a transaction, so it got this same error originally.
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
        if reason := lacking_field(value):
            self._load(b"")
            raise EnvironmentProblem(f"nothing was upgraded: {reason}")
        self.keep(pack_state(value))
        self.pooled, self.record.key = read_class(version), key_of(version)
        self._become(value, b"")
        # Commit the upgrade as a transaction, so that it is not added to the calls that a rollback replays.
        self.home.step[self.record.origin] = self


class Members(ABC):
    """A set of members that can take part in the same transaction.

    Args:
        signalled: returns whether a signal, such as Ctrl-C, can interrupt the calling thread.
    Attributes:
        awake: the members that are loaded in memory, by actor id.
        step: the members that the current transaction has reached, by actor id; empty outside a transaction.
        size: the total size of all members' records, in bytes.
        read_lately: the ids of members with a ttl that another member's read has reached on this replica. Reads are not
            logged, so a command has yet to renew their ttl.
    """

    def __init__(self, load: Load, signalled: Callable[[], bool], notes: Notes) -> None:
        self.load, self.signalled, self.notes = load, signalled, notes
        self.awake: dict[str, Member] = {}
        self.step: dict[str, Member] = {}
        self.size = 0
        self.read_lately: set[str] = set()
        # An error that forces the current transaction to roll back, even if a method catches it.
        self._doom: Exception | None = None
        self._runs: list[tuple[str, str]] = []  # the stack of nested calls in progress, as (actor id, method)
        self._parts = 0  # the number of nested calls started so far

    @abstractmethod
    def wake(self, origin: str) -> Member | None:
        """Return the member with this actor id, loading it if necessary; None if it cannot take calls in this pool."""

    def changed(self, member: Member, time: int) -> None:
        """Record that a member has executed a command at the log time ``time``."""
        member.record.used = time
        member.record.changes += 1

    def run(self, name: str, origin: str, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Call a member's method within the current transaction or read, and return its packed result."""
        try:
            # Suspects differ between replicas, so they must not affect a command. A read may safely avoid them.
            member = None if moment is NEVER and origin in self.notes.suspects else self.wake(origin)
            if member is None:
                raise apart(name)
            if member.running:
                raise UsageError(
                    f"{name!r} cannot be called while one of its methods is running; use self.{method}(...) from the "
                    "actor itself, or rayrdma.send from another one"
                )
            if moment is not NEVER:
                self.step.setdefault(origin, member)
                moment = replace(moment, seed=moment.seed + (1 + [*self.step].index(origin) << 80))
            elif not member.pooled.methods.get(method):
                raise UsageError(
                    f"a read-only method cannot call {method}, which may change {name!r}; remove @rayrdma.read from "
                    "the calling method"
                )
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
        self._parts = call_number = self._parts + 1
        self._runs.append((record.origin, method))
        self.notes.nest(record.origin, method)
        savepoint = None
        try:
            member.use_modules()
            savepoint = (member.pickled(), member.outgoing[:]) if record.atomic and moment is not NEVER else None
            return member.run(method, arguments, moment)
        except Exception as error:
            # Undo only this atomic member's call, because its caller may catch the exception and continue.
            if savepoint is not None and self._parts == call_number:
                member.become(*savepoint)
            # The call has reached other members, whose changes can only be undone with the whole transaction.
            elif savepoint is not None:
                self._doom = self._doom or error
            raise
        finally:
            self._runs.pop()
            self.notes.nest(*self._runs[-1] if self._runs else ())

    def commit(self, moment: Moment) -> None:
        """Commit the current transaction. Every state is pickled, because no member can replay its part on its own.

        Raises:
            UsageError: a state cannot be pickled. The transaction has been rolled back.
        """
        try:
            if self._doom is not None:
                raise self._doom
            states = [member.pickled() for member in self.step.values()]
        except Exception:
            self.roll_back()
            raise
        participants, self.step = self.step, {}
        # Any member of the transaction may have passed a handle to any other.
        social = any(member.record.social for member in participants.values())
        for member, state in zip(participants.values(), states, strict=True):
            member.keep(state)
            member.record.social = social
            member.mail.post(member.outgoing, moment.time_ns)
            member.outgoing = []
            member.weight += CALL_BYTES
            self.changed(member, moment.time_ns)

    def roll_back(self) -> None:
        """Undo the current transaction in all members that it has reached.

        Raises:
            OtherCode: the transaction failed only in this process, so this replica must stop.
        """
        participants, self.step, abort_error, self._doom = self.step, {}, self._doom, None
        for member in participants.values():
            member.go_back()
        if isinstance(abort_error, OtherCode):
            raise abort_error

    def together(self, calls: Iterable[tuple[str, str, str, bytes]], moment: Moment) -> list[bytes]:
        """Execute calls as one transaction, and return their packed results. If one raises, all are rolled back.

        Args:
            calls: for each call, the member's name, its actor id, the method and the packed arguments.
        """
        try:
            results = [self.run(*call, moment) for call in calls]
        except BaseException:
            self.roll_back()
            raise
        self.commit(moment)
        return results


_KIND: ContextVar[type] = ContextVar("the class of the state that is loaded")


def own_class() -> type:
    """Return the class of the member that is being loaded. Stored pickles call this instead of containing the class."""
    return _KIND.get()


class _WithoutClass:
    """A pickler mixin that omits the member's non-importable class. Otherwise every member's state would contain it."""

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
    """Pickle a member's instance for its record. If that fails, raise a UsageError that names the attribute."""
    with suppress(UsageError):
        if has_module(type(value)):
            return dump(value, "it")
    for pickler_class in _Pickler, _CloudPickler:  # as in `dump`, cloudpickle is the slower fallback
        pieces: list[bytes] = []
        pickler = pickler_class(SimpleNamespace(write=pieces.append), pickle.HIGHEST_PROTOCOL)
        pickler.kind = type(value)
        with suppress(Exception):
            pickler.dump(value)
            state = b"".join(pieces)
            if pickler_class is _CloudPickler or b"__main__" not in state:
                return state
    expect_copies(value)
    return dump(value, type(value).__name__)


def first_state(value: Any) -> bytes:
    """Pickle a new member's instance. Raise UsageError if it cannot be pickled, or if its copy differs."""
    state = pack_state(value)
    with suppress(Exception):
        if digest(load_state(state, type(value))) == digest(value):
            return state
    expect_copies(value)  # this slower check raises an error that names the attribute at fault
    return state


def load_state(state: bytes, kind: type) -> Any:
    """Load an instance that `pack_state` has pickled, given the member's class."""
    token = _KIND.set(kind)
    try:
        return load(state)
    finally:
        _KIND.reset(token)
