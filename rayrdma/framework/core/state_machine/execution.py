"""What a running call has done apart from changing the state, and whether it is running for the first time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from enum import Enum, auto
from pickle import dumps, loads
from typing import Any, ClassVar, Protocol, TypeVar, cast
from warnings import catch_warnings

from rayrdma.framework.core.consensus.entries import StepInputs
from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.serde.conversion import MigrationCheck
from rayrdma.framework.core.serde.digest import WorkMeter
from rayrdma.framework.core.state_machine.outside_calls import CallNews
from rayrdma.framework.core.state_machine.step_inputs import InputCursor
from rayrdma.transports.blobs.blob import NewBlob

T = TypeVar("T")
THREAD_REMEDY = (
    "join the thread, or turn its loop into an async method that awaits asyncio.sleep, and start that with "
    "asyncio.create_task, or call rayrdma.send(self.method, every=seconds) from a method"
)


class StrayThreads(Enum):
    """What has become of the threads that could still reach the state when a call had returned."""

    NONE = auto()
    FINISHED_LATE = auto()
    ENDED = auto()


class CallContext(Protocol):
    """What an actor passes on to Ray's workers. A *sender* is a pooled actor's id, or empty for a stand-alone actor."""

    def namespace(self, sender: str) -> str | None:
        """Return a sender's Ray namespace; None if it has none, and so uses that of its job."""

    def variables(self, sender: str, name: str = "") -> tuple[tuple[str, str], ...]:
        """Return the environment variables for the worker of a pending call, or without a name, of a new call."""


class Launcher(Protocol):
    """The part of a replica that starts its calls to Ray. The replica's lock is held in each of these methods.

    Attributes:
        actor_name: the full name of the actor or pool.
    """

    actor_name: str

    @property
    def code(self) -> CallContext:
        """The code and the namespace of the calls."""

    def start_after_commit(self) -> None:
        """Take `Execution.call_news`, and act on it when the batch that has just been executed is stored (O1)."""

    def start_now(self, sender: str) -> dict[str, bytes]:
        """Take `Execution.call_news`, and start a sender's released calls, because its method is about to block (O4).

        Returns:
            By name, the errors with which to settle an earlier leader's calls that may have been overtaken.
        """

    def sharing_puts(self) -> AbstractContextManager[object]:
        """Return the context in which to load a new Ray actor's arguments, so that no value is put a second time."""

    def run_step(self, step: Any, arguments: bytes) -> bytes:
        """Run a blocking step with packed arguments, and return its answer (S2)."""

    def cancelled_steps(self) -> dict[str, str]:
        """Return the target of each step that has been cancelled and still runs, by the name of its call (S5)."""

    def run_finalizers(self, instance: Any, timeout_s: float) -> str:
        """Run the finalizers of an actor that ends. Return one line about those that fail, or an empty string."""

    def outcome(self, name: str) -> bytes | list[Any] | None:
        """Return the answer or the ObjectRefs of a stand-alone actor's call; None if it has not been started."""

    def forget(self, name: str) -> None:
        """Drop what is kept for a stand-alone actor's call, which a blocking wait has settled."""


class Watch(Protocol):
    """Sets `Execution.effect` if the user's code reaches something unknown (rule E7), and enforces rule E8."""

    def run(self, cls: type, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Call a function on behalf of an actor's class, and watch it."""

    def excuse(self, function: Callable[[], bytes]) -> bytes:
        """Call a blocking step, whose changes are not the method's."""

    def has_changed(self) -> bool:
        """Return whether `undo_changes` will report a change. None of the user's functions may be running."""

    def is_known(self, module: str) -> bool:
        """Return whether a module belongs to a library that is known to repeat, for the running actor."""

    def undo_changes(self) -> str:
        """Undo what the command has changed outside the instance. Return the first change with its remedy, if any."""


class Guard(Watch, Protocol):
    """A watch that stops the user's code before it reaches anything unknown, and sets `Execution.was_stopped`."""

    def end(self) -> None:
        """Stop watching, and give the user's caches back what they held before the guarded code reached them."""


def pickle_result(check: Callable[[], object]) -> bytes:
    """Run a check of `Execution.sparing_caches` in its child. A simulation replaces this function with a real fork."""
    with catch_warnings(record=True):  # a child that shows a warning ends, and its parent then runs the check itself
        return dumps(check())


class Execution:
    """The record of the call that a state machine is executing. All members of a pool share one.

    Attributes:
        is_replay: whether the call has already run once: on the leader, or before a restore, rollback or trial.
            A replay prints nothing and does not really sleep.
        is_first: whether the leader is executing a command whose outcome it will log.
        is_by_state: whether the leader has decided beforehand to replicate its latest command by state.
        effect: the first thing that the command did outside the process, as a verb phrase such as ``"opens a file"``;
            empty if there was none.
        acting_message: the number of the message that has had that effect; 0 if the command has delivered none.
        needs_state: whether the leader must log the state although the command has had no effect.
        blocks_effects: whether such an action raises an error instead, as it must while coroutines are restored.
        was_stopped: whether the guard has stopped an effect since this was last reset.
        is_muted: whether the leader stops such an action, because a refused tick may have done it already (W7).
        clock_ns: the latest time that the command's clock has reached, in nanoseconds of log time; 0 if the command has
            neither read the clock nor slept. The next command starts no earlier.
        logged_clock_ns: in a replay, how far the leader's execution of the command got; 0 if that is unknown.
        sources: the random generators of the running call. They are created on first use, and reset for each call.
        cursor: the command's position in its inputs; None until it has one.
        read_answers: the answers of the steps that a read shares with its dry runs; None if it has no dry run.
        other_results: the packed results that the command has produced for others than its caller: those of suspended
            calls that it has finished, and of messages with ``then``.
        unreproduced: the actor id and method of each earlier call that a rollback has replayed with another result.
        digest_work: what the digests of the state machine's actors have cost so far.
        log_time_ns: returns the current log time. None if there is no log.
        new_blob: turns the large parts of results and snapshots into blobs.
        call_news: what the leader's batch has changed in ``.remote()`` calls, each with the id of its pooled actor.
        failed_messages: what the leader must log about the messages that have raised, and whose result nobody gets.
        has_started_calls: whether the leader's latest command has started calls before its commit (rule O4).
        threads: those that methods have started, and that may still run.
        has_started_thread: whether one has started since the leader last looked at them.
        launcher: starts the calls to Ray; None if this process runs no replica.
        watch: None, unless the leader is executing a user's command.
        guard: watches the replays of a copy that will be discarded; None for any other state machine.
        caches: the user's caches, which rule E8 exempts, that watched calls have reached. Each has a function that
            returns None if a guard could not restore it.
        fork: starts a function on a frozen copy of this process, if it can; None in a copy of the state machine.
        new_guard: creates such a guard; None if this process runs no replica.
        new_trial_guard: creates one that stops no more than the leader's watch would flag; None likewise.
        check_migration: calls ``migrate``, and raises UsageError if that may have an effect; None likewise.
    """

    new_guard: ClassVar[Callable[[Execution], Guard] | None] = None
    new_trial_guard: ClassVar[Callable[[Execution], Guard] | None] = None
    check_migration: ClassVar[MigrationCheck | None] = None

    __slots__ = (
        "acting_message",
        "blocks_effects",
        "caches",
        "call_news",
        "clock_ns",
        "cursor",
        "digest_work",
        "effect",
        "failed_messages",
        "fork",
        "guard",
        "has_started_calls",
        "has_started_thread",
        "is_by_state",
        "is_first",
        "is_muted",
        "is_replay",
        "launcher",
        "log_time_ns",
        "logged_clock_ns",
        "needs_state",
        "new_blob",
        "other_results",
        "read_answers",
        "sources",
        "threads",
        "unreproduced",
        "was_stopped",
        "watch",
    )

    def __init__(self) -> None:
        self.is_replay = False
        self.is_first = False
        self.digest_work = WorkMeter()
        self.effect = ""
        self.acting_message = 0
        self.blocks_effects = self.was_stopped = False
        self.is_muted = self.is_by_state = self.needs_state = False
        self.clock_ns = 0
        self.logged_clock_ns = 0
        self.sources: Any = None
        self.cursor: InputCursor | None = None
        self.read_answers: dict[object, bytes] | None = None
        self.other_results: list[bytes] = []
        self.unreproduced: list[tuple[str, str]] = []
        self.log_time_ns: Callable[[], int] | None = None
        self.new_blob: NewBlob | None = None
        self.call_news: list[tuple[str, CallNews]] = []
        self.failed_messages: list[str] = []
        self.has_started_calls = False
        self.threads: list[Any] = []
        self.has_started_thread = False
        self.launcher: Launcher | None = None
        self.watch: Watch | None = None
        self.guard: Guard | None = None
        self.fork: Callable[[Callable[[], bytes]], BackgroundCall | None] | None = None
        self.caches: dict[object, Callable[[], object]] = {}

    def sparing_caches(self, check: Callable[[], T]) -> T:
        """Return the result of a check that runs a copy. Use a fork if a guard could not restore all of `caches`.

        The guard must not stop the copy instead, because code without effects may not expect an exception there.
        """
        if self.fork is not None and any(record() is None for record in self.caches.values()):
            forked = self.fork(lambda: pickle_result(check))
            if forked is not None and (result := forked.result()):
                return cast("T", loads(result))
        return check()  # without a fork, it is better to fill a cache again than to skip the check

    def add_guard(self) -> None:
        """Stop the user's code from now on before it reaches anything unknown."""
        self.guard = Execution.new_guard and Execution.new_guard(self)

    @contextmanager
    def guarding(self, new_guard: Callable[[Execution], Guard] | None) -> Iterator[None]:
        """Guard a copy during the ``with`` block, so that it leaves no trace outside itself, not even in a cache."""
        guard = self.guard = new_guard and new_guard(self)
        try:
            yield
        finally:
            if guard is not None:
                guard.end()

    def ends_delivery(self, number: int) -> bool:
        """Return whether the leader's command ends with the message that has just run.

        A refusal must not undo another message's I/O, which would then be repeated. Nobody replays such a command: one
        with an effect logs the state, and one with a change outside the instance is refused (E8).
        """
        if self.watch is None or self.is_replay:
            return False
        has_changed = self.watch.has_changed()
        self.acting_message = number if self.effect else 0
        return has_changed or bool(self.effect)

    @property
    def must_not_replay(self) -> bool:
        """Whether a rollback must not replay what the leader's command has done so far."""
        return bool(self.effect or (self.is_by_state and self.is_first)) and not self.is_replay

    @property
    def has_called_steps(self) -> bool:
        """Whether the leader's command has called a blocking step."""
        return self.cursor is not None and self.cursor.has_steps

    @property
    def has_dropped_inputs(self) -> bool:
        """Whether the command has got too much from its steps, so that it must be replicated by state (S3)."""
        return self.cursor is not None and self.cursor.has_dropped

    def input_difference(self, inputs: StepInputs) -> str:
        """Return how the replay that has just ended has departed from its inputs; empty if it has not (S2)."""
        cursor = self.cursor or InputCursor()
        return cursor.difference or cursor.left_over(inputs)

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Replay an earlier call in the ``with`` block, without disturbing the record of the running one."""
        saved = self.is_replay, self.effect, self.clock_ns, self.sources, self.other_results, self.cursor
        self.is_replay = True
        self.clock_ns = 0
        self.sources = None
        self.cursor = None
        self.other_results = []
        self.effect = ""  # after an effect a replay's clock follows real time, which would change the earlier call
        try:
            yield
        finally:
            self.is_replay, self.effect, self.clock_ns, self.sources, self.other_results, self.cursor = saved
