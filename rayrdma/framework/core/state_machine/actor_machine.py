"""The state machine of one replicated actor: a deterministic Python object whose methods are the log's commands.

Every replica holds its own copy of the instance and calls the same methods in the same order. The copies stay equal as
long as each method depends only on the instance, its arguments and its moment. `core.executor` verifies
that.

A call's *moment* is its log timestamp and random seed. Reads are not logged, and have the special moment `READ_MOMENT`.
A *refusal* is a packed exception that the leader logs in place of a call that has failed a check. The *outbox* holds
the messages that methods have sent with ``rayrdma.send``, until a *dispatcher* delivers them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from random import Random
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import (
    CALL_ID,
    CLASS_VERSION,
    HUGE_SNAPSHOT_BYTES,
    READ_MOMENT,
    REFUSE,
    SETTLE,
    UPGRADE,
    CodeUnavailable,
    Moment,
)
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.coroutines.event_loop.failed_frames import drop_tracebacks
from rayrdma.framework.core.serde.array_arguments import DataUnpickler
from rayrdma.framework.core.serde.array_digests import open_large_array
from rayrdma.framework.core.serde.calls import (
    MISSING_CODE_ERRORS,
    error_in,
    load_error_type,
    may_import,
    pack_exception,
    pack_with_result,
    traceback_in,
    unpack,
)
from rayrdma.framework.core.serde.decimal_settings import ActorDecimals
from rayrdma.framework.core.serde.digest import WorkMeter, cached_property_names, decompose_part, digest
from rayrdma.framework.core.serde.finalizers import disarm
from rayrdma.framework.core.serde.inputs import FailedInput, dump_result
from rayrdma.framework.core.serde.payloads import MIN_PAYLOAD_BYTES, mentions
from rayrdma.framework.core.serde.records import check_key
from rayrdma.framework.core.serde.references import IS_NEW_CALL, Reference
from rayrdma.framework.core.serde.script_classes import CLASS_BY_VALUE, Misfit, explain_unloadable
from rayrdma.framework.core.serde.values import (
    MSGPACK_TYPES,
    check_copyable,
    check_loads,
    dump,
    dump_state,
    load,
    load_received,
    load_snapshot,
)
from rayrdma.framework.core.state_machine.background_copy import Fork
from rayrdma.framework.core.state_machine.context import enter_context, forbidden_call_error, leave_context
from rayrdma.framework.core.state_machine.dry_run import Work, dry_run_read, pack_refusal
from rayrdma.framework.core.state_machine.earlier_code import JOB_CODE, ShippedVersions
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.interruption import find_interruption
from rayrdma.framework.core.state_machine.methods import check_read_only, find_method, is_marked_read_only
from rayrdma.framework.core.state_machine.outbox import MAX_MESSAGES_PER_DELIVERY, Outbox
from rayrdma.framework.core.state_machine.outbox_records import (
    ITSELF,
    OUTBOX_PREFIX,
    REPLY,
    WITHDRAW,
    Collect,
    Forget,
    Message,
    Outgoing,
    Receipt,
    Receive,
    Settlement,
    read_command,
)
from rayrdma.framework.core.state_machine.outbox_upgrade import for_current_version
from rayrdma.framework.core.state_machine.reference_table import ReferenceTable, find_references
from rayrdma.framework.core.state_machine.snapshot_format import (
    join_snapshot,
    split_snapshot,
)
from rayrdma.framework.core.state_machine.upgrade import VersionLoader, convert_state, load_no_version
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.transports.blobs.pickles import join_pickle
from rayrdma.version import FORMAT


class ActorMachine:
    """A state machine whose state is an instance of the user's class, and whose commands are its methods.

    An exception in a method becomes the call's result. It propagates instead if a signal may have caused it, so that
    the replica restarts and does not continue with a half-executed command.

    Args:
        value: the instance in its initial state, which must be equal on all replicas. The state machine takes
            ownership.
        signalled: returns whether a signal, such as Ctrl-C, can interrupt the calling thread.
        load: switches this process to a class version and returns the class. None if the actor cannot be upgraded.
        version: the argument of the last `UPGRADE` command; empty if there was none; `NO_STATE` if the state machine
            has no state until it restores a snapshot.
    Attributes:
        upgrade_error: the error text of the last logged upgrade if it failed in this process, and else empty.
        arguments_checked: whether a leader has checked, with `try_arguments`, that each logged command's arguments can
            be loaded.
        execution: what the running call has done so far, and whether it is a replay.
        outbox: the actor's outbox.
        pending_at_start: the number of messages that were in the outbox when the running method started.
        decimals: the decimal context in which the methods run.
        outgoing: the messages that the running method has sent or cancelled so far.
        references: the pending references in the state.
        waits: what the running method has done in ``ray.get`` and ``ray.wait``; None until it calls one.
        actor_id: the id of a pooled actor; empty for a stand-alone one.
        identity: the actor's id, and its name as Ray would give it; both empty if they are unknown.
        can_roll_back: whether a method that raises may be undone, together with ``outgoing``.
        is_uncopyable: whether the latest attempt to pickle the state has failed.
        fork: lets a subclass copy the state in the background; None if this process never forks.
        on_return: called once, when the running method has ended; usually None.
    Raises:
        UsageError: part of ``value`` cannot be copied to other replicas. The message names the attribute.
    """

    # From 30 attributes on, CPython gives each instance a dictionary of 1.5 KB, and a pool has thousands of instances.
    __slots__ = (
        "__dict__", "__weakref__", "_methods", "decimals", "execution", "generator", "moment", "outbox", "outgoing",
        "pending_at_start", "references", "seeded_at", "value", "version",
    )  # fmt: skip

    actor_id = ""
    identity = "", ""
    can_roll_back = False
    is_uncopyable = False
    waits: Any = None
    _addresses = ITSELF, ITSELF  # those of the latest `Receive`
    fork: Fork | None = None
    on_return: Callable[[], object] | None = None
    _tried: tuple[bytes, Any] | None = None  # large packed arguments, and the value that `try_arguments` has loaded

    def __init__(
        self,
        value: Any,
        signalled: Callable[[], bool] = lambda: True,
        load: VersionLoader | None = None,
        version: bytes = b"",
    ) -> None:
        if value is not None:
            check_copyable(value)
        self.is_interruptible = signalled
        self._version_loader = load or load_no_version
        self.upgrade_error = ""
        self.arguments_checked = False
        self.outbox = Outbox()
        self.pending_at_start = 0
        self.execution = Execution()
        # Executes a command on an event loop, or returns None. It takes the arguments both packed and unpacked.
        self._run_on_loop: Callable[[str, bytes, Any, Any], bytes | None] | None = None
        self._set_state(value, version)

    def _load_version(self, version: bytes) -> type:
        return self._version_loader(version)

    def _set_state(self, value: Any, version: bytes) -> None:
        self.value = disarm(value)
        self.version = version
        self.decimals = ActorDecimals(value)
        # The class version and converted state of the last upgrade dry run, which the real upgrade reuses.
        self._prepared_upgrade: tuple[bytes, Any] | None = None
        cls: type = type(value)
        self._cached_property_names = cached_property_names(cls)
        self._record_cached_properties()
        self._methods: dict[str, Callable[..., Any]] = {}
        self.moment = Moment(0, 0, format=FORMAT)
        self.outgoing: list[Outgoing] = []
        self.references = ReferenceTable()
        self.seeded_at: Moment | None = None
        self.generator: Random | None = None
        self.is_own_copy = True

    def replace_state(self, value: Any, outbox: Outbox) -> None:
        """Replace the instance and the outbox, and keep the class version."""
        outbox.change_count += self.outbox.change_count + 1  # so that the dispatcher notices
        self._set_state(value, self.version)
        self.outbox = outbox

    def forget_calls(self, may_fork: bool = False) -> None:
        """Make sure that no rollback replays the calls so far, because they may not be repeatable.

        Args:
            may_fork: whether a costly state may be copied in the background. If that fails, the calls are replayed.
        """

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command or read with packed arguments. Return its result or exception, packed for `unpack`."""
        if method.startswith(OUTBOX_PREFIX):
            return self._execute_outbox_command(arguments, moment)
        self.moment = moment
        self.pending_at_start = self.outbox.pending_count
        self.execution.sources = None
        if self._prepared_upgrade is not None and method != UPGRADE and moment is not READ_MOMENT:
            self._prepared_upgrade = None
        if self._cached_property_names and moment is not READ_MOMENT:
            self.drop_values_cached_by_reads()
        token = enter_context(self)
        try:
            return self.execute(method, arguments)
        except InvariantBroken:
            raise
        except BaseException as error:
            if isinstance(error, CodeUnavailable) or (self.is_interruptible() and find_interruption(error)):
                raise
            packed = pack_exception(error)
            if moment is not READ_MOMENT:
                self.run_user_code(drop_tracebacks, (error,), {})
            return packed
        finally:
            leave_context(token)
            if self._cached_property_names and moment is not READ_MOMENT:
                self._record_cached_properties()
            if self.outgoing:
                self.post_outgoing(moment.time_ns)

    def post_outgoing(self, time_ns: int) -> None:
        """Move what the method that has ended has sent into the outbox."""
        self.outbox.post(self.outgoing, time_ns)
        self.outgoing = []
        self.report_calls()

    def report_calls(self) -> None:
        """Pass the changes of ``.remote()`` calls on to the launcher, unless the command is being replayed."""
        news = self.outbox.calls.news
        if news and self.execution.is_first and not self.execution.is_replay:
            self.execution.call_news += [(self.actor_id, each) for each in news]
        news.clear()

    def fill_references(self, name: str, answer: bytes) -> None:
        """Move a call's answer into its references. The caller must also remove the call from the outbox."""
        for reference in self.references.take(name, self._reference_roots()):
            reference.settle(answer)

    def _reference_roots(self) -> list[Any]:
        return [self.value]

    def _settle(self, answers: list[tuple[str, bytes]]) -> None:
        """Execute `SETTLE`. It runs as a method, so that a rollback replays it."""
        for name, answer in answers:
            self.fill_references(name, answer)
            self.outgoing.append(Settlement(name, answer))

    def _withdraw(self, name: str, is_recursive: bool = False) -> None:
        """Execute `WITHDRAW`. Without an event loop, the call has already finished."""

    def on_outside_call(self) -> None:
        """Record that the running method has made a ``.remote()`` call, or has called a blocking step."""

    @contextmanager
    def method_context(self, moment: Moment) -> Iterator[None]:
        """Run the ``with`` block as if it were a method of this actor that was called at ``moment``."""
        self.moment, self.pending_at_start, token = moment, self.outbox.pending_count, enter_context(self)
        if moment is not READ_MOMENT:
            self.drop_values_cached_by_reads()
        try:
            yield
        finally:
            leave_context(token)
            if moment is not READ_MOMENT:
                self._record_cached_properties()

    def call_pool_member(self, name: str, actor_id: str, method: str, arguments: bytes) -> bytes:
        """Raise UsageError, because only pooled actors can call other actors from inside a method.

        Args:
            name: the called actor's full name.
            actor_id: the called actor's id if it is pooled, and otherwise empty.
        """
        if actor_id:
            raise UsageError(
                f"this {type(self.value).__name__} cannot call the pooled actor {name!r}, because it was created "
                "without pool= or has been moved out of its pool (see status()); use rayrdma.send(other.method, ...)"
            )
        raise forbidden_call_error(self, "replicated actors")

    @property
    def outboxes(self) -> dict[str, Outbox]:
        """The actor's outbox under an empty actor id, so that a dispatcher can treat this actor like a pool."""
        return {"": self.outbox}

    @property
    def outbox_changes(self) -> int:
        """A counter that grows whenever the outbox has new work for the dispatcher; 0 while the outbox is empty."""
        return self.outbox.change_count if self.outbox.pending_count else 0

    def _execute_outbox_command(self, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command from an outbox dispatcher, which collects, delivers or acknowledges messages."""
        command = read_command(load(arguments)[0][0])
        result: Sequence[Message | Receipt] | None = ()
        if isinstance(command, Receive):
            # Give each message in the batch its own random seed, in a range that no command's seed reaches.
            # Each starts at the time that the previous one's clock has reached.
            first = (1 << 72) + moment.seed * MAX_MESSAGES_PER_DELIVERY
            moments = (
                replace(moment, seed=first + index, clock_ns=max(moment.clock_ns, self.execution.clock_ns))
                for index in range(MAX_MESSAGES_PER_DELIVERY)
            )
            is_own = not command.sender
            self._addresses = command.addresses
            result = self.outbox.receive(
                command,
                lambda message: self._execute_message(message, next(moments), is_own),
                self.execution.ends_delivery,
            )
        elif isinstance(command, Collect):
            result = self.outbox.collect(command, moment.time_ns)
            if self.execution.is_first and not self.execution.is_replay:
                self.execution.failed_messages += self.outbox.new_failures
            self.outbox.new_failures = ()
        elif isinstance(command, Forget):
            self.outbox.forget(command)
        else:
            self.outbox.fire_due_timers(moment.time_ns)
        self.report_calls()
        return dump(ENCODE(result), "the result")

    def _execute_message(self, message: Message, moment: Moment, is_own: bool) -> Receipt:
        if message.method == REPLY:
            self.outbox.calls.record_response(*load(message.arguments)[0])
            return Receipt(message.number)
        if is_own and rules.CONVERTED_MESSAGES.holds_for(moment.format):
            message = for_current_version(message, type(self.value))
        arguments = message.arguments
        try:
            if message.answer:
                arguments = pack_with_result(
                    self._load_arguments(arguments, self.arguments_checked),
                    self._load_arguments(message.answer, self.arguments_checked),
                    type(self.value),
                )
        except Exception as error:
            if isinstance(error, CodeUnavailable) or (self.is_interruptible() and find_interruption(error)):
                raise
            result = pack_exception(error)
        else:
            result = self.call(message.method, arguments, moment)
        if message.needs_answer:
            self.execution.other_results.append(result)
            return Receipt(message.number, result, error_in(result))
        return Receipt(message.number, error=error_in(result), traceback=traceback_in(result))

    def _record_cached_properties(self) -> None:
        """Record which ``cached_property`` values are set after a command. All replicas have those values."""
        self._cached_by_commands = (
            self._cached_property_names and self._cached_property_names & getattr(self.value, "__dict__", {}).keys()
        )

    def drop_values_cached_by_reads(self) -> None:
        """Drop the ``cached_property`` values that reads have set since the last command.

        A read runs on one replica only, so a command that used such a value could diverge from the other replicas.
        """
        for name in self._cached_property_names - self._cached_by_commands:
            getattr(self.value, "__dict__", {}).pop(name, None)

    def execute(self, method: str, arguments: bytes) -> bytes:
        """Call a method of the instance and return its packed result. Unlike `call`, let exceptions propagate."""
        if self.moment is READ_MOMENT and may_import(arguments):
            args, kwargs = self._load_new_arguments(method, arguments, load_received)
        else:
            args, kwargs = self._load_arguments(arguments, self.arguments_checked and self.moment is not READ_MOMENT)
        if self.version and self.moment is READ_MOMENT:
            check_read_only(self.value, method)
        # An upgrade replaces both during the call.
        value = self.value
        decimals = self.decimals
        self.waits = None
        calls = self.outbox.calls.pending
        if calls and self.execution.is_first and self.references.has_fewer(len(calls)):
            # A method may block while it holds references in its variables, where a later search would miss them.
            self.references.search(self._reference_roots())
        outer_context = decimals.enter()
        try:
            result = None if self._run_on_loop is None else self._run_on_loop(method, arguments, args, kwargs)
            if result is not None:
                return result
            if kwargs and CALL_ID in kwargs:
                raise UsageError(f"call_id needs an async method; make {type(value).__name__}.{method} async def")
            returned = self.run_user_code(self._methods.get(method) or self._bind_method(method), args, kwargs)
            if type(returned) in MSGPACK_TYPES:  # such a result has no references to look for
                return dump(returned, "the result", True, None, self.execution.new_blob)
            return self.pack_result(returned)
        finally:
            try:
                decimals.leave(outer_context, value, self.moment is not READ_MOMENT)
            finally:
                if self.on_return is not None:
                    vars(self).pop("on_return")()

    def run_user_code(self, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Call a method, a step of a task or a callback. The leader watches its first execution (rule E7)."""
        execution = self.execution
        watch = execution.guard or (None if execution.is_replay else execution.watch)  # a rollback replays past calls
        if watch is None:
            return function(*args, **kwargs)
        return watch.run(type(self.value), function, args, kwargs)

    def pack_result(self, value: Any) -> bytes:
        """Return the response to an ordinary method that has returned a value."""
        result, pending = dump_result(value, self.execution.new_blob)
        return self._defer_result(result, pending) if pending else result

    def _defer_result(self, result: bytes, pending: Iterable[str]) -> bytes:
        """Return the response for a result that lacks the answers of some references."""
        raise UsageError(
            "a read-only method, a message with then=, and a pooled or atomic actor cannot return the reference of an "
            "unfinished call; keep it in self, and return it once ray.wait(..., timeout=0) lists it as ready"
        )

    def _load_arguments(
        self, arguments: bytes, vetted: bool, load: Callable[[bytes, type], Any] = load_received
    ) -> Any:
        if (tried := self._tried) is not None:
            self._tried = None
            if tried[0] is arguments:
                return tried[1]
        try:
            return load(arguments, type(self.value))
        except FailedInput as failed:
            raise failed.args[0] from None
        except Exception as error:
            # The leader could load these arguments, so other replicas execute the call and may have acknowledged it.
            # Returning an error here would make this replica diverge.
            if vetted and isinstance(error, MISSING_CODE_ERRORS):
                raise CodeUnavailable(
                    f"this process cannot load the arguments of a call that was already executed: "
                    f"{explain_unloadable(error)}"
                ) from None
            if isinstance(error, Misfit):
                raise AttributeError(f"the call was not executed, because {error}") from None
            raise load_error_type(error)(
                f"the call was not executed, because the replicas cannot load its arguments: {error}; import their "
                "classes in the module that defines the actor's class, and upgrade the actor"
            ) from None

    def try_arguments(self, method: str, arguments: bytes) -> bytes:
        """Return a refusal if `find_load_error` finds one for a new call, else empty bytes."""
        error = self.find_load_error(method, arguments)
        return b"" if error is None else pack_refusal(error)

    def find_load_error(self, method: str, arguments: bytes, is_new: bool = True) -> Exception | None:
        """Return the error if this process lacks a module or class that a call's arguments need.

        Args:
            is_new: whether the call is not yet logged. Only then is a field that its class lacks refused too, because
                a replay must have the same result under the next release.
        """
        packed = [(method, arguments)]
        if method.startswith(OUTBOX_PREFIX) and isinstance(command := read_command(load(arguments)[0][0]), Receive):
            packed = [(each.method, data) for each in command.messages for data in (each.arguments, each.answer)]
        for name, data in (each for each in packed if may_import(each[1])):
            try:
                with self.method_context(READ_MOMENT):
                    is_kept = len(data) >= MIN_PAYLOAD_BYTES and not mentions(data, CLASS_BY_VALUE)
                    loader = self._load_and_keep if is_kept else load_received
                    if is_new:
                        self._load_new_arguments(name, data, loader)
                    else:
                        self._load_arguments(data, False, loader)
            except MISSING_CODE_ERRORS as error:
                return error
            except (Exception, SystemExit):
                pass  # any other error occurs on every replica, and becomes the call's result
        return None

    def _load_new_arguments(self, method: str, arguments: bytes, load: Callable[[bytes, type], Any]) -> Any:
        """Load the arguments of a call that is not logged. Refuse a field that would be dropped or ignored."""
        token = IS_NEW_CALL.set(True)
        try:
            loaded = self._load_arguments(arguments, False, load)
        finally:
            IS_NEW_CALL.reset(token)
        if keys_in := getattr(type(self.value), "_rayrdma_keys_in", None):  # a primitive has this method
            check_key(keys_in(method, loaded[0]))
        return loaded

    def _load_and_keep(self, arguments: bytes, _: type) -> Any:
        """Load large arguments, and keep them for the call unless their loading may depend on the call's moment."""
        value = (unpickler := DataUnpickler(arguments)).load()
        self._tried = (arguments, value) if unpickler.is_plain_data else None
        return value

    def _bind_method(self, method: str) -> Callable[..., Any]:
        if method in (UPGRADE, REFUSE, CLASS_VERSION):
            return self._execute_upgrade if method == UPGRADE else unpack if method == REFUSE else lambda: self.version
        if method in (SETTLE, WITHDRAW):
            return self._settle if method == SETTLE else self._withdraw
        # Look the method up on the class, not on the instance. Methods are cached, so if the instance shadowed one
        # later, only replicas that started from a later snapshot would see the replacement.
        cls: type = type(self.value)
        found: Callable[..., Any] = find_method(cls, method).__get__(self.value, cls)
        if self._cached_property_names and is_marked_read_only(cls, method):
            found = partial(self._call_read, found)
        self._methods[method] = found
        return found

    def _call_read(self, read: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a read-only method. If it has gone through the log, drop what it caches, or that would become state."""
        attributes = getattr(self.value, "__dict__", {})
        unset = () if self.moment is READ_MOMENT else self._cached_property_names - attributes.keys()
        try:
            return read(*args, **kwargs)
        finally:
            for name in unset:
                attributes.pop(name, None)

    def try_read(self, method: str, arguments: bytes, copying: Work = nullcontext) -> bytes:
        """Execute a read on a copy of the actor. Return a refusal if it changed the state, and else empty bytes."""
        return dry_run_read(self, method, arguments, copying)

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        """Dry-run an `UPGRADE` command. Return the digest of the converted state, or a refusal if conversion fails."""
        self.moment = moment
        self.execution.sources = None
        self.drop_values_cached_by_reads()
        token = enter_context(self)
        try:
            (version,), _ = load(arguments)
            value = self._convert_state(version, trial=True)
            self._prepared_upgrade = version, value
            cls: type = type(value)
            opener = partial(_open_part, value, cached_property_names(cls), None)
            return digest(value, opener, opens_plain_parts=False) ^ self.outbox.digest()
        except CodeUnavailable:  # only this process cannot load the code, which is no reason to refuse the upgrade
            raise
        except Exception as error:
            return pack_refusal(error)
        finally:
            leave_context(token)

    def _execute_upgrade(self, *args: Any, **kwargs: Any) -> None:
        # This comes first, because an upgrade may copy the outbox. If it fails, the kept code is the present one.
        self.outbox.keep_code(self.encoded_code())
        self.upgrade_error = ""
        try:
            self._upgrade(*args, **kwargs)
        except Exception as error:
            self.upgrade_error = f"{type(error).__name__}: {error}"
            raise

    def _loader(self) -> object:
        return self._version_loader

    def encoded_code(self) -> bytes:
        """Return the present version of the class with its modules."""
        loader = self._loader()
        return self.version or (loader.first if isinstance(loader, ShippedVersions) else JOB_CODE)

    def check_results(self, use_new: Callable[[], object], use_old: Callable[[], object]) -> None:
        """Raise UsageError if a new version could not load the result of a call that has been made."""
        if isinstance(loader := self._loader(), ShippedVersions):
            loader.check_results(self, use_new, use_old)

    def all_references(self) -> Iterator[Reference]:
        """Search the whole state for references, pending or settled."""
        return find_references(self._reference_roots())

    def _upgrade(self, version: bytes) -> None:
        tried_version, value = self._prepared_upgrade or (None, None)
        value = value if tried_version == version else self._convert_state(version)
        self._load_version(version)
        self._set_state(value, version)

    def _convert_state(self, version: bytes, trial: bool = False) -> Any:
        """Return a copy of the state, converted to another class version.

        Args:
            trial: whether this is a dry run, which also checks that pending messages work with the new version.
        """
        return convert_state(self, self._load_version, self.version, version, trial)

    def keep_alive_seconds(self, moment: Moment) -> float:
        """Return how long the actor must not expire: while messages are pending, and until its last lease ends."""
        return math.inf if self.outbox.pending_count else lease_seconds_held(self.value, moment)

    def digest(self) -> int:
        """Return a 64-bit hash of the state and the outbox, which is equal on replicas whose states are equal.

        Raises:
            UsageError: a method has stored a value that cannot be copied. The message names the attribute.
        """
        try:
            own = digest(self.value, self._open_own_part, self.execution.digest_work, opens_plain_parts=False)
        except Exception:
            check_copyable(self.value)
            raise
        return own ^ self.digest_without_instance()

    def _open_own_part(self, part: Any) -> tuple[str, Any]:
        return _open_part(self.value, self._cached_by_commands, self.execution.digest_work, part)

    def digest_without_instance(self) -> int:
        """Return the part of `digest` that covers the outbox and any suspended calls. It takes constant time."""
        return self.outbox.digest()

    def snapshot(self) -> bytes:
        """Return the class version, state and outbox, serialized. Raise UsageError if the state cannot be copied."""
        state = self.pickled_state()
        if len(state) < HUGE_SNAPSHOT_BYTES:  # test-loading a huge state is left until it is stored
            check_loads(self.value, state)
        return join_snapshot(self.version, state, self.outbox.snapshot(), new_blob=self.execution.new_blob)

    def keep_history(self) -> None:
        """From now on, keep what `snapshot_with_history` needs. The current state must be one that was loaded."""

    def snapshot_with_history(self, version: bytes) -> bytes:
        """Return a snapshot of a state that cannot be pickled: an earlier state, and the commands since.

        The result is empty if this state machine has not kept those.
        """
        return b""

    def pickled_state(self) -> bytes:
        """Return the pickled state alone, without the class version and the outbox."""
        self.drop_values_cached_by_reads()
        return join_pickle(dump_state(self.value), self.execution.new_blob)

    def restore(self, data: bytes) -> None:
        """Replace the class version, state and outbox with those of a snapshot.

        Raises:
            UsageError: the snapshot cannot be loaded, or holds an instance of another class.
        """
        self.restore_parts(*self._split(data)[:3])

    def _split(self, snapshot: bytes) -> tuple[bytes, bytes, bytes, bytes]:
        try:
            return split_snapshot(snapshot)
        except ValueError as error:
            raise _unloadable(type(self.value).__name__, error) from error

    def restore_parts(self, version: bytes, data: bytes, stored_outbox: bytes) -> None:
        """Do what `restore` does, given the snapshot's class version, pickled state and serialized outbox."""
        name = type(self.value).__name__
        try:
            if version != self.version:
                name = self._load_version(version).__name__
            if len(data) > HUGE_SNAPSHOT_BYTES:
                self._set_state(None, version)
            value = load_snapshot(data)
        except Exception as error:
            raise _unloadable(name, error) from error
        # Compare names, because a class that was pickled by value is a different object in each process.
        if type(value).__name__ != name:
            raise UsageError(f"the snapshot holds a {type(value).__name__}, not a {name}; use a snapshot of this actor")
        self._set_state(value, version)
        self.outbox = Outbox(stored_outbox)


def _unloadable(name: str, error: Exception) -> UsageError:
    return UsageError(
        f"the snapshot of {name} cannot be loaded: {error}; use the code that wrote it, or another snapshot"
    )


def _open_part(instance: Any, cached: frozenset[str], meter: WorkMeter | None, part: Any) -> tuple[str, Any]:
    """Open a part of an instance for its digest, which includes the ``cached`` properties that commands have set."""
    return open_large_array(part, meter) or (decompose_part(part, cached) if part is instance else decompose_part(part))


def lease_seconds_held(value: Any, moment: Moment) -> float:
    """Return the seconds until the last lease in a built-in actor's state, such as a Lock's, ends; 0 if it has none."""
    leases: Callable[[], Iterable[tuple[float, float]]] = getattr(value, "_leases", tuple)
    return max((moment.lease_seconds_left(until, seconds) for until, seconds in leases()), default=0.0)
