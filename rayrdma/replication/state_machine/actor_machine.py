"""The state machine of one replicated actor: a deterministic Python object whose methods are the log's commands.

Every replica holds its own copy of the instance and calls the same methods in the same order. The copies stay equal as
long as each method depends only on the instance and its arguments. Time and random numbers come from the log:

    class Locks:
        def __init__(self) -> None:
            self.held: dict[str, float] = {}

        def acquire(self, name: str, seconds: float) -> bool:
            if self.held.get(name, 0) > now():
                return False
            self.held[name] = now() + seconds
            return True

A call's *moment* is its log timestamp and random seed. Reads are not logged, and have the special moment `NEVER`. A
*refusal* is a packed exception that the leader logs in place of a call whose dry run has failed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any

import msgspec

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import CLASS_VERSION, HUGE, NEVER, REFUSE, UPGRADE, Call, Moment, OtherCode
from rayrdma.replication.serde.calls import LACKING, error_in, may_import, raised, unpack, unreadable, with_answer
from rayrdma.replication.serde.digest import cached_names, digest
from rayrdma.replication.serde.values import dump, expect_copies, load, load_snapshot
from rayrdma.replication.state_machine.context import enter_context, forbidden_call_error, leave_context
from rayrdma.replication.state_machine.dry_run import dry_run_command, dry_run_read, pack_refusal
from rayrdma.replication.state_machine.methods import check_read_only, find_method
from rayrdma.replication.state_machine.outbox import TOGETHER, Mail
from rayrdma.replication.state_machine.outbox_records import (
    MAIL,
    Collect,
    Forget,
    Message,
    Outgoing,
    Receipt,
    Receive,
    read_command,
)
from rayrdma.replication.state_machine.outbox_upgrade import for_current_version
from rayrdma.replication.state_machine.snapshot_format import (
    join_snapshot,
    pickle_state,
    snapshot_pieces,
    split_snapshot,
)
from rayrdma.replication.state_machine.upgrade import VersionLoader, convert_state, load_no_version


class ObjectMachine:
    """A state machine whose state is an instance of the user's class, and whose commands are its public methods.

    An exception in a method becomes the call's result. SystemExit and KeyboardInterrupt propagate instead if a signal
    may have caused them, so that the replica exits and does not continue with a half-executed command.

    Args:
        value: the instance in its initial state, which must be equal on all replicas. The state machine takes
            ownership.
        signalled: returns whether a signal, such as Ctrl-C, can interrupt the calling thread.
        load: switches this process to a class version and returns the class. None if the actor cannot be upgraded.
        version: the argument of the last `UPGRADE` command; empty if there was none; `NO_STATE` if the state machine
            has no state until it restores a snapshot.
    Attributes:
        failure: the error text of a logged upgrade that failed in this process; empty if none has.
        vetted: whether a leader has checked, with `try_arguments`, that each logged command's arguments can be loaded.
        mail: the actor's outbox.
        waiting: the number of messages that were in the outbox when the running method started.
        outgoing: the messages that the running method has sent or cancelled so far.
    Raises:
        UsageError: part of ``value`` cannot be copied to other replicas. The message names the attribute.
    """

    def __init__(
        self,
        value: Any,
        signalled: Callable[[], bool] = lambda: True,
        load: VersionLoader | None = None,
        version: bytes = b"",
    ) -> None:
        if value is not None:
            expect_copies(value)
        self._signalled, self._loads = signalled, load or load_no_version
        self.failure, self.vetted = "", False
        self._become(value, version)
        self.mail, self.waiting = Mail(), 0

    def _load(self, version: bytes) -> type:
        return self._loads(version)

    def _become(self, value: Any, version: bytes) -> None:
        self.value, self.version = value, version
        # The class version and converted state of the last upgrade dry run, which the real upgrade reuses.
        self._tried: tuple[bytes, Any] | None = None
        cls: type = type(value)
        self._can_cache = cached_names(cls)
        self._note_cached()
        self._methods: dict[str, Callable[..., Any]] = {}
        self.moment = Moment(0, 0)
        self.outgoing: list[Outgoing] = []
        self.drawn_at: Moment | None = None
        self.generator: Random | None = None

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command or read with packed arguments. Return its result or exception, packed for `unpack`."""
        if method.startswith(MAIL):
            return self._call_mail(arguments, moment)
        self.moment, self.waiting = moment, self.mail.waiting
        if self._tried is not None and method != UPGRADE and moment is not NEVER:
            self._tried = None
        if self._can_cache and moment is not NEVER:
            self._forget_reads()
        token = enter_context(self)
        try:
            return self.carry_out(method, arguments)
        except BaseException as error:
            if isinstance(error, OtherCode) or (
                isinstance(error, SystemExit | KeyboardInterrupt) and self._signalled()
            ):
                raise
            return raised(error)
        finally:
            leave_context(token)
            if self._can_cache and moment is not NEVER:
                self._note_cached()
            if self.outgoing:
                self.mail.post(self.outgoing, moment.time_ns)
                self.outgoing = []

    @contextmanager
    def inside(self, moment: Moment) -> Iterator[None]:
        """Run the ``with`` block as if it were a method of this actor that was called at ``moment``."""
        self.moment, self.waiting, token = moment, self.mail.waiting, enter_context(self)
        if moment is not NEVER:
            self._forget_reads()
        try:
            yield
        finally:
            leave_context(token)
            if moment is not NEVER:
                self._note_cached()

    def call_neighbour(self, name: str, origin: str, method: str, arguments: bytes) -> bytes:
        """Raise UsageError, because only pooled actors can call other actors from inside a method.

        Args:
            name: the called actor's full name.
            origin: the called actor's id if it is pooled, and otherwise empty.
        """
        if origin:
            raise UsageError(
                f"this {type(self.value).__name__} cannot call the pooled actor {name!r}, because it was created "
                "without pool= or has been moved out of its pool (see status()); use rayrdma.send(other.method, ...)"
            )
        raise forbidden_call_error(self, "replicated actors")

    @property
    def mails(self) -> dict[str, Mail]:
        """The outboxes by actor id, in the form that a pool has them. The only one here has the empty id."""
        return {"": self.mail}

    @property
    def news(self) -> int:
        """A counter that grows whenever the outbox has new work for the dispatcher; 0 while the outbox is empty."""
        return self.mail.news if self.mail.waiting else 0

    def _call_mail(self, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command from an outbox dispatcher, which collects, delivers or acknowledges messages."""
        command = read_command(load(arguments)[0][0])
        result: Sequence[Message | Receipt] | None = ()
        if isinstance(command, Receive):
            # Give each message in the batch its own random seed, in a range that no command's seed reaches.
            first = (1 << 72) + moment.seed * TOGETHER
            moments = (msgspec.structs.replace(moment, seed=first + index) for index in range(TOGETHER))
            is_own = not command.sender
            result = self.mail.receive(command, lambda message: self._receive(message, next(moments), is_own))
        elif isinstance(command, Collect):
            result = self.mail.collect(command, moment.time_ns)
        elif isinstance(command, Forget):
            self.mail.forget(command)
        else:
            self.mail.fall_due(moment.time_ns)
        return dump(ENCODE(result), "the result")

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
            result = raised(error)
        else:
            result = self.call(message.method, arguments, moment)
        return Receipt(message.number, result if message.then else b"", error_in(result))

    def _note_cached(self) -> None:
        """Record which ``cached_property`` values are set after a command. All replicas have those values."""
        self._cached = self._can_cache and self._can_cache & getattr(self.value, "__dict__", {}).keys()

    def _forget_reads(self) -> None:
        """Drop the ``cached_property`` values that reads have set since the last command.

        A read runs on one replica only, so a command that used such a value could diverge from the other replicas.
        """
        for name in self._can_cache - self._cached:
            getattr(self.value, "__dict__", {}).pop(name, None)

    def carry_out(self, method: str, arguments: bytes) -> bytes:
        """Call a method of the instance and return its packed result. Unlike `call`, let exceptions propagate."""
        args, kwargs = self._read(arguments, self.vetted and self.moment is not NEVER)
        if self.version and self.moment is NEVER:
            check_read_only(self.value, method)
        return dump((self._methods.get(method) or self._find(method))(*args, **kwargs), "the result")

    def _read(self, arguments: bytes, vetted: bool) -> Any:
        try:
            return load(arguments)
        except Exception as error:
            # Other replicas execute this call, and its result may have been acknowledged, so we must not skip it.
            if vetted and isinstance(error, LACKING):
                raise OtherCode(
                    f"this process cannot load the arguments of a call that was already executed: {error}; "
                    "reinstall the missing module or class"
                ) from None
            raise unreadable(error)(
                f"the call was not executed, because the replicas cannot load its arguments: {error}; import their "
                "classes in the module that defines the actor's class, and upgrade the actor"
            ) from None

    def try_arguments(self, method: str, arguments: bytes) -> bytes:
        """Return a refusal if this process lacks a module or class that a call's arguments need, else empty bytes."""
        packed = [arguments]
        if method.startswith(MAIL) and isinstance(command := read_command(load(arguments)[0][0]), Receive):
            packed = [data for message in command.messages for data in (message.arguments, message.answer)]
        for data in filter(may_import, packed):
            try:
                with self.inside(NEVER):
                    self._read(data, vetted=False)
            except LACKING as error:
                return pack_refusal(error)
            except (Exception, SystemExit):
                pass  # any other error occurs on every replica, and becomes the call's result
        return b""

    def _find(self, method: str) -> Callable[..., Any]:
        if method in (UPGRADE, REFUSE, CLASS_VERSION):
            return self._upgrade if method == UPGRADE else unpack if method == REFUSE else lambda: self.version
        # Look the method up on the class, not on the instance. Methods are cached, so if the instance shadowed one
        # later, only replicas that started from a later snapshot would see the replacement.
        cls: type = type(self.value)
        found = self._methods[method] = find_method(cls, method).__get__(self.value, cls)
        return found  # type: ignore[no-any-return]

    def try_call(self, call: Call, max_bytes: int) -> int | bytes:
        """Execute a command on a copy of the actor. Return by how many bytes the state grew, or a refusal."""
        return dry_run_command(self, call, max_bytes)

    def try_read(self, method: str, arguments: bytes) -> bytes:
        """Execute a read on a copy of the actor. Return a refusal if it changed the state, and else empty bytes."""
        return dry_run_read(self, method, arguments)

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        """Dry-run an `UPGRADE` command. Return the digest of the converted state, or a refusal if conversion fails."""
        self.moment = moment
        self._forget_reads()
        token = enter_context(self)
        try:
            (version,), _ = load(arguments)
            value = self._converted(version, trial=True)
            self._tried = version, value
            return digest(value) ^ self.mail.digest()
        except OtherCode:  # only this process cannot load the code, which is no reason to refuse the upgrade
            raise
        except Exception as error:
            return pack_refusal(error)
        finally:
            leave_context(token)

    def _upgrade(self, version: bytes) -> None:
        tried_version, value = self._tried or (None, None)
        try:
            value = value if tried_version == version else self._converted(version)
        except Exception as error:
            self.failure = f"{type(error).__name__}: {error}"
            raise
        self._load(version)
        self._become(value, version)

    def _converted(self, version: bytes, trial: bool = False) -> Any:
        """Return a copy of the state, converted to another class version.

        Args:
            trial: whether this is a dry run, which also checks that pending messages work with the new version.
        """
        return convert_state(self, self._load, self.version, version, trial)

    def keep_alive_seconds(self, moment: Moment) -> float:
        """Return how long the actor must not expire: while messages are pending, and until its last lease ends."""
        return math.inf if self.mail.waiting else lease_seconds_held(self.value, moment)

    def digest(self) -> int:
        """Return a 64-bit hash of the state and the outbox, which is equal on replicas whose states are equal.

        Raises:
            UsageError: a method has stored a value that cannot be copied. The message names the attribute.
        """
        try:
            return digest(self.value) ^ self.mail.digest()
        except Exception:
            expect_copies(self.value)
            raise

    def snapshot(self) -> bytes:
        """Return the class version, state and outbox, serialized. Raise UsageError if the state cannot be pickled."""
        return join_snapshot(self.version, self.packed(), self.mail.snapshot())

    def pieces(self) -> Sequence[bytes]:
        """Return the snapshot as consecutive pieces, without copying large ``bytes`` objects in the state."""
        self._forget_reads()
        return snapshot_pieces(self.version, self.value, self.mail.snapshot())

    def packed(self) -> bytes:
        """Return the pickled state alone, without the class version and the outbox."""
        self._forget_reads()
        return pickle_state(self.value)

    def restore(self, data: bytes) -> None:
        """Replace the class version, state and outbox with those of a snapshot.

        Raises:
            UsageError: the snapshot cannot be loaded, or holds an instance of another class.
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
                f"the snapshot of {name} cannot be loaded: {error}; use the code that wrote it, or another snapshot"
            ) from error
        # Compare names, because a class that was pickled by value is a different object in each process.
        if type(value).__name__ != name:
            raise UsageError(f"the snapshot holds a {type(value).__name__}, not a {name}; use a snapshot of this actor")
        self._become(value, version)
        self.mail = Mail(mail)


def lease_seconds_held(value: Any, moment: Moment) -> float:
    """Return the seconds until the last lease in a primitive's state ends, or 0 if the state has no leases."""
    leases: Callable[[], Iterable[tuple[float, float]]] = getattr(value, "_leases", tuple)
    return max((moment.lease_seconds_left(until, seconds) for until, seconds in leases()), default=0.0)
