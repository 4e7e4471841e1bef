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
        before = enter_context(self)
        try:
            return self.carry_out(method, arguments)
        except BaseException as error:
            if isinstance(error, OtherCode) or (
                isinstance(error, SystemExit | KeyboardInterrupt) and self._signalled()
            ):
                raise
            return raised(error)
        finally:
            leave_context(before)
            if self._can_cache and moment is not NEVER:
                self._note_cached()
            if self.outgoing:
                self.mail.post(self.outgoing, moment.time_ns)
                self.outgoing = []

    @contextmanager
    def inside(self, moment: Moment) -> Iterator[None]:
        """Have what runs in this block count as a method of the object, at this moment."""
        self.moment, self.waiting, before = moment, self.mail.waiting, enter_context(self)
        if moment is not NEVER:
            self._forget_reads()
        try:
            yield
        finally:
            leave_context(before)
            if moment is not NEVER:
                self._note_cached()

    def call_neighbour(self, name: str, origin: str, method: str, arguments: bytes) -> bytes:
        """Raise UsageError: an object that has processes of its own has no neighbours."""
        if origin:
            raise UsageError(
                f"{name!r} is in a pool, and this {type(self.value).__name__} is not: it has no shares, or was moved, "
                "as its status() says; say rayrdma.send(other.method, ...)"
            )
        raise forbidden_call_error(self, "replicated actors")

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
            check_read_only(self.value, method)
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
                return pack_refusal(error)
            except (Exception, SystemExit):
                pass  # each replica answers with that
        return b""

    def _find(self, method: str) -> Callable[..., Any]:
        if method in (UPGRADE, REFUSE, CLASS_VERSION):
            return self._upgrade if method == UPGRADE else unpack if method == REFUSE else lambda: self.version
        # That of the class: if the object has put another one in its place, replicas would call that from then on only
        # if they began with a later snapshot.
        kind: type = type(self.value)
        found = self._methods[method] = find_method(kind, method).__get__(self.value, kind)
        return found  # type: ignore[no-any-return]

    def try_call(self, call: Call, max_bytes: int) -> int | bytes:
        """Return by how many bytes a command would grow the state, or a refusal: see `dry_run_command`."""
        return dry_run_command(self, call, max_bytes)

    def try_read(self, method: str, arguments: bytes) -> bytes:
        """Return a refusal if a read would change the state, and otherwise empty bytes: see `dry_run_read`."""
        return dry_run_read(self, method, arguments)

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        """What the command `UPGRADE` would do now: the digest of the object that it makes, or its exception."""
        self.moment = moment
        self._forget_reads()
        before = enter_context(self)
        try:
            (version,), _ = load(arguments)
            value = self._converted(version, trial=True)
            self._tried = version, value
            return digest(value) ^ self.mail.digest()
        except OtherCode:  # another process may have it
            raise
        except Exception as error:
            return pack_refusal(error)
        finally:
            leave_context(before)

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
        """Return a copy of the state, converted to another class version. With ``trial``, check the outbox too."""
        return convert_state(self, self._load, self.version, version, trial)

    def keep_alive_seconds(self, moment: Moment) -> float:
        """Return how long the actor must not expire: while messages are pending, and until its last lease ends."""
        return math.inf if self.mail.waiting else lease_seconds_held(self.value, moment)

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
        """Return the snapshot as consecutive pieces, without copying large ``bytes`` objects in the state."""
        self._forget_reads()
        return snapshot_pieces(self.version, self.value, self.mail.snapshot())

    def packed(self) -> bytes:
        """Return the pickled state alone, without the class version and the outbox."""
        self._forget_reads()
        return pickle_state(self.value)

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


def lease_seconds_held(value: Any, moment: Moment) -> float:
    """Return the seconds until the last lease in a primitive's state ends, or 0 if the state has no leases."""
    leases: Callable[[], Iterable[tuple[float, float]]] = getattr(value, "_leases", tuple)
    return max((moment.lease_seconds_left(until, seconds) for until, seconds in leases()), default=0.0)
