"""The leader's side of execution: it runs each command once, and logs the command together with what it did.

Rules:
    E1  The leader executes a call before it proposes it, so a call that hangs or kills its process never enters the
        log. A marker outside the process records the attempt, and after two deaths the leader logs a refusal.
    E2  Nothing uncommitted is visible: no result, read, watch, snapshot or message. A replica whose executed batch is
        not the one that the log decides rebuilds its state. `consensus.state` enforces this rule.
    E3  Inside a method, the clock, random numbers and ids derive from the batch's timestamp and secret key.
    E4  A batch carries each command's `Outcome`, and followers compare their replay with it. A replica that disagrees
        stops serving the actor until the leader has logged its state. If the leader itself disagrees, calls fail.
    E5  For a method that cannot be replayed, the outcome carries the resulting state, and followers do not run it.
    E6  A batch of the first stored format has no key. It is replayed with the real clock, and is not verified.
    E7  The leader watches each call. One that reaches anything but what is known to repeat is *flagged*: its outcome
        carries the state, as in E5. The method's other calls are still replayed.
    E8  A call that changes a variable outside the instance is rolled back, because no snapshot has that variable.
    E9  A new leader that has replayed calls since the last matching digest serves nothing until a second replay has
        produced the same state. If that produces another, calls fail. A restore also replays such calls twice.

What users can rely on as a result:
    G1  After a failover, rollback or restore, each acknowledged write is accounted for: its replay matches its outcome,
        a later digest of the state matches, or a logged state replaces it. Otherwise the actor raises `StateDiverged`.
    G2  Sizes only decide how soon a digest or a trial finds a difference, and so whether the leader can still repair
        it. No measured duration selects them, and each write to a tiny state has a digest.
    G3  A flagged call, and each call of a method that is found to be unfit for replay, runs once at any size.
    G4  If an unchecked call leaves a state that cannot be pickled, a later call can repair it. Until then, snapshots
        hold an earlier state with the commands since, other writes are refused, and timers wait.

A method's calls 1, 2, 4 and so on are *due*. If the state is cheap, the leader *samples* them: it checks them against a
savepoint, tries them on a copy, and digests their state. Otherwise it leaves the trial to the followers (see
`trial_schedule`), and the digest to an audit (see `auditor`).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import cache, partial
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.consensus.entries import (
    Batch,
    Command,
    Configure,
    Expire,
    Finding,
    MemorySet,
    Outcome,
    Request,
    Sample,
)
from rayrdma.framework.core.consensus.interface import (
    ACCEPT_STATE,
    REFUSE,
    SETTLE,
    TRANSACTION,
    BackgroundCall,
    Call,
    Moment,
)
from rayrdma.framework.core.consensus.sessions import POSITIONS_PER_SLOT, Sessions, replaced
from rayrdma.framework.core.coroutines.planner import Planner
from rayrdma.framework.core.executor.auditor import NO_FINDINGS, Auditor, Host, StateDiverged
from rayrdma.framework.core.executor.commands import (
    ACTING_MESSAGE,
    COSTLY_CHECK_BYTES,
    HAS_EFFECT,
    NOT_EXECUTED,
    Actors,
    Attempt,
    MethodInfo,
    Replaced,
    describe_copying,
    not_executed,
    refusal,
    refusal_after_io,
)
from rayrdma.framework.core.executor.savepoint import Savepoint
from rayrdma.framework.core.executor.trial import TRIAL_DIFFERS
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, error_in, pack, pack_exception
from rayrdma.framework.core.serde.sets import has_own_set
from rayrdma.framework.core.serde.values import check_copyable
from rayrdma.framework.core.state_machine.background_copy import MIN_BACKGROUND_BYTES
from rayrdma.framework.core.state_machine.execution import THREAD_REMEDY, StrayThreads
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.core.state_machine.outcomes import outcome_of, with_all_results
from rayrdma.framework.core.state_machine.step_inputs import weight_of
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import UNLIMITED_BYTES

MAX_SHARED_SLOT_STATE_BYTES = 1 << 12
"""A method that has logged a larger state than this gets a slot to itself, so that a batch never holds many states."""
LEFT_THREAD = f"it left a thread running that can change the state outside the log; {THREAD_REMEDY}"
MIN_COST_AGE_NS, COST_AGE_NS_PER_BYTE = 250_000_000, 4000


def estimate_lifetime_ns(measured_bytes: int) -> int:
    """Return for how much log time to trust an estimate that took the pickling of this many bytes."""
    return max(MIN_COST_AGE_NS, measured_bytes * COST_AGE_NS_PER_BYTE)


class Executor(Auditor):
    """The sessions of a replicated actor or a pool. They execute first as the leader, and verify as a follower.

    Attributes:
        copied_bytes: by method name, the size of the state that its latest call has logged, once that has been large.
    """

    executes_first = True
    planner: Planner | None = None
    """The planner of the current term, if the actor has an event loop."""

    def __init__(
        self, machine: Any, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int, host: Host
    ) -> None:
        super().__init__(machine, max_sessions, memories, cache_bytes, eviction_slots, host)
        self.copied_bytes: dict[str, int] = {}
        self._limit = UNLIMITED_BYTES
        self._watch = host.new_watch and host.new_watch(self._execution)
        self._logs_large_states: set[str] = set()  # method names, without an actor id
        self._replacements: dict[int, Replaced] = {}  # by position in that batch
        self._needs_state = False  # whether the running command did something that only the leader can know
        self._is_slow = False  # the last measurement of `is_slow_to_copy`
        self._size_when_slow = self._cost_expiry_ns = 0  # the size at that measurement, and when a False expires

    @abstractmethod
    def admit(self, call: tuple[MethodInfo, Actors] | None, command: Call) -> bool:
        """Raise `Replaced` if a command must not be executed. Return whether it has ``@rayrdma.by_state``."""

    @abstractmethod
    def savepoint(
        self, info: MethodInfo, actors: Actors, command: Call, by_state: bool, is_sampled: bool
    ) -> Savepoint[Any] | None:
        """Return a savepoint if this call is sampled, is replicated by state, or may exceed a size limit."""

    @abstractmethod
    def is_uncopyable(self, actors: Actors) -> bool:
        """Return whether the latest attempt to pickle one of these actors has failed."""

    @abstractmethod
    def run(self, command: Call) -> bytes:
        """Execute a command for the first time, and return its packed result."""

    @abstractmethod
    def _has_costly_snapshot(self) -> bool:
        """Return whether a snapshot is enough work for the background now, whatever its size."""

    def is_slow_to_copy(self) -> bool:
        # A stale True costs at most a fork, which is less than the measurement.
        is_known = self.size > self._size_when_slow // 2 if self._is_slow else self.time < self._cost_expiry_ns
        if self.copies_in_background and not is_known:
            with self.working("a snapshot"):
                self._is_slow = self._has_costly_snapshot()
            self._size_when_slow = self.size
            self._cost_expiry_ns = self.time + estimate_lifetime_ns(min(self.size, MIN_BACKGROUND_BYTES))
        return self._is_slow

    def in_background(self, function: Callable[[], bytes]) -> BackgroundCall | None:
        if self.copies_in_background and (self._is_slow or self._is_worth_a_fork() or self._has_costly_snapshot()):
            return self._fork(function)
        return None

    def _is_worth_a_fork(self) -> bool:
        return self.size >= COSTLY_CHECK_BYTES

    def prefers_background_copy(self, min_bytes: int) -> bool:
        self._cost_expiry_ns = 0
        return self.is_slow_to_copy()

    def may_log_state(self, info: MethodInfo) -> bool:
        """Return whether a call that is about to be replicated by state can be. Raise `Replaced` if it has to be."""
        return True

    def logs_state(self, info: MethodInfo, moment: Moment, by_state: bool) -> bool:
        """Return whether to replicate the call that has just run by state. Raise `Replaced` if it was rolled back."""
        return by_state

    def needs_own_slot(self, request: Request) -> bool:
        return type(request) in (Configure, Expire)

    def is_alone(self, request: Request) -> bool:
        if self._logs_large_states and type(request) is Command:
            called, addressed, _ = request.method.rpartition("@")
            if (called if addressed else request.method) in self._logs_large_states:
                return True
        return self.needs_own_slot(request)

    def prepare_unexecuted(self, slot: int, batch: Batch, limit: int) -> Batch:
        """Return the batch to propose for a request that `needs_own_slot`, and is applied once it is decided."""
        return batch

    def prepare(self, slot: int, batch: Batch, limit: int) -> tuple[Batch, list[Any] | None]:
        requests = batch.requests
        if requests and self.needs_own_slot(requests[0]):
            return self.prepare_unexecuted(slot, batch, limit), None
        self._slot = slot
        self._limit = limit
        outcomes = self._outcomes = []
        self._execution.is_first = True
        try:
            answers = Sessions.apply(self, slot, batch)
        finally:
            self._outcomes = None
            self._execution.is_first = False
        if self.ends_batch:
            self.ends_batch = False
            requests = requests[: len(answers)]
        if self._execution.call_news and self._execution.launcher is not None:
            self._execution.launcher.start_after_commit()
        while self._execution.failed_messages:
            self._host.warn(self._execution.failed_messages.pop(0))
        if self._replacements:
            changes = self._replacements
            self._replacements = {}
            requests = tuple(
                replaced(request, changes[index].method, changes[index].arguments) if index in changes else request  # type: ignore[arg-type]
                for index, request in enumerate(requests)
            )
        return Batch(batch.time, 0, requests, batch.outage_ns, batch.key, tuple(outcomes)), answers

    def execute(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        if (outcomes := self._outcomes) is None:
            return self.replay(method, arguments, moment)
        self._execution.cursor, self._execution.acting_message = None, 0
        try:
            result, outcome = self.execute_first((method, arguments, moment))
        except Replaced as raised:
            replacement = self._naming_message(raised)
            self.take_participants()
            if replacement.method == REFUSE:
                self.on_refused((method, arguments, moment), replacement.error)
            self._replacements[moment.seed % POSITIONS_PER_SLOT] = replacement.with_traceback(None)
            result = self.machine.call(replacement.method, replacement.arguments, moment)
            outcome = None
        if moment.clock_jumps and outcome is not None and not outcome.new_state:
            outcome = replace(outcome, clock_jumps=tuple(moment.clock_jumps))
        if self._execution.call_news:
            self.ends_batch |= any(news.is_release for _, news in self._execution.call_news)  # O4
        if self._execution.has_started_calls:  # a failover during the next command must not repeat these calls too
            self._execution.has_started_calls = False
            self.ends_batch = True
        if self._execution.cursor is not None:
            outcome = self._with_inputs(outcome, moment)
        outcomes.append(outcome)
        return result

    def _naming_message(self, replacement: Replaced) -> Replaced:
        """Return a refusal with the message that has done I/O, if any, so that its dispatcher does not repeat it."""
        if not self._execution.acting_message or replacement.error is None:
            return replacement
        vars(replacement.error)[ACTING_MESSAGE] = self._execution.acting_message
        return refusal(replacement.error)

    def _with_inputs(self, outcome: Outcome | None, moment: Moment) -> Outcome | None:
        """Return the outcome to log for a command that has inputs (S2)."""
        if self._execution.has_called_steps:  # a failover during the next command must not repeat these steps too
            self.ends_batch = True
        if outcome is None or outcome.new_state:  # nobody replays the command
            return outcome
        self.size += weight_of(moment.inputs)
        return replace(outcome, inputs=moment.inputs)

    def on_refused(self, command: Call, error: BaseException | None) -> None:
        """React to a call in whose place this leader logs a refusal."""

    def execute_first(self, command: Call) -> tuple[bytes, Outcome | None]:
        """Execute a command as the leader, and return its result and outcome. Raise `Replaced` to log another one."""
        call = self.describe(command[0], command[1])
        if call is None:
            self.admit(None, command)
            return self.run(command), None
        info, actors = call
        if info.method == ACCEPT_STATE:
            self._run_users_repair(actors, command)
            return self._accept_state(actors)
        attempt = self._begin(call, command)
        must_check = attempt.expects_state or info.method in self._host.checked_methods
        savepoint = self.savepoint(info, actors, command, must_check, attempt.is_sampled)
        self._run(attempt)
        if savepoint is not None or attempt.outside_change or self._execution.has_started_thread:
            self._check(attempt, savepoint)
        if savepoint is not None and attempt.is_sampled:
            self._try(attempt, savepoint)
        outcome = self._record(attempt)
        if outcome is not None and (attempt.is_due or savepoint is not None):
            outcome = self._with_sample(outcome, attempt, 0 if savepoint is None else self.size)
        return attempt.result, outcome

    def _begin(self, call: tuple[MethodInfo, Actors], command: Call) -> Attempt:
        """Admit a call, and decide whether it is replicated by state, and whether it is sampled."""
        info, actors = call
        if self.verifier.differences and (error := self.divergence_error(actors)):
            raise refusal(error)
        is_declared = self.admit(call, command)
        wants_state = is_declared or ((bool(self.findings) or self.may_verify) and self._is_by_state(info, actors))
        by_state = wants_state and self.may_log_state(info)
        if info.flagged_in_a_row and not wants_state:  # a refusal is better before the effect than after it
            self.may_log_state(info)
        info.count_call()
        attempt = Attempt(info, actors, command, by_state)
        if attempt.is_due and info.method != TRANSACTION:  # a transaction is checked when it commits
            # Below 1 MB, the audit that follows any call finds out whether a costly state has become cheap again.
            may_be_cheap = info.calls == 1 or actors[0] not in self._costly or self._was_large(actors[0])
            # A call by state is pickled anyway.
            is_required = attempt.expects_state or info.was_rolled_back
            attempt.is_sampled = is_required or (may_be_cheap and self._measure_is_cheap(actors[0]))
            if self._makes_costly_trial(attempt):
                if attempt.is_sampled:  # the call may make the state costly, and empty the set
                    attempt.must_try = has_own_set(self.instance_of(actors[0]))
                else:
                    attempt.is_sampled = attempt.must_try = self._takes_trial(info, actors, command)
        return attempt

    def _makes_costly_trial(self, attempt: Attempt) -> bool:
        """Return whether a call's trial cannot be left to followers: there are none, or its result must be verified."""
        return attempt.may_be_tried and (not self._host.has_trying_followers or self.must_verify(attempt.actors))

    def _run(self, attempt: Attempt) -> None:
        """Execute a call, and record what it has done."""
        execution = self._execution
        assumed_effect = "is replicated by state" if attempt.by_state else ""
        # Accepted work ends if its command is refused after an effect, so only one that the hook sees counts.
        is_accepted = attempt.by_state and attempt.info.method.startswith((SETTLE, OUTBOX_PREFIX))
        execution.effect = "" if is_accepted else assumed_effect
        execution.clock_ns, execution.is_by_state = 0, attempt.by_state
        execution.other_results, execution.needs_state = [], False
        self._needs_state = False
        watch = execution.watch = self._watch if attempt.info.is_user_code else None
        try:
            attempt.result = self.run(attempt.command)
        finally:
            execution.watch = None
            if watch is not None:
                attempt.outside_change = watch.undo_changes()
        if self._step_down_error is not None:
            raise self._step_down_error
        if execution.unreproduced and (error := self._abandon_rollback()):
            raise refusal_after_io(error) if self._has_done_io() else refusal(error)
        self._needs_state |= execution.needs_state
        attempt.effect = execution.effect or assumed_effect
        attempt.clock_ns = clock_ns = execution.clock_ns
        attempt.other_results = execution.other_results
        attempt.has_dropped_inputs = execution.has_dropped_inputs
        if clock_ns and attempt.effect:
            # A jump of no length, which tells every later replay of this command how far its clock has got.
            attempt.command[2].clock_jumps.append((clock_ns, clock_ns))

    def _check(self, attempt: Attempt, savepoint: Savepoint[Any] | None) -> None:
        """Raise `Replaced` if the call that has just run must not be logged."""
        has_done_io, has_effect = self._has_done_io(), bool(self._execution.effect)
        try:
            if self._execution.threads:
                self._check_threads(attempt.info, attempt.actors, savepoint)
            if attempt.outside_change:
                self._refuse_outside_change(attempt, savepoint)
            if savepoint is not None:
                savepoint.check(attempt.result)
        except Replaced as replacement:
            if has_done_io and replacement.error is not None:  # the caller must know that a retry repeats it
                vars(replacement.error)[HAS_EFFECT] = has_effect
                raise refusal_after_io(replacement.error) from None
            raise

    def _refuse_outside_change(self, attempt: Attempt, savepoint: Savepoint[Any] | None) -> None:
        if attempt.info.method != TRANSACTION:  # that has raised before its commit, and so was rolled back
            is_undone = self._undo(attempt.info, savepoint)
            assert is_undone, "E8: a checked method has a savepoint"
        label = self.call_label(attempt.info, attempt.actors)
        raise refusal(UsageError(f"{label} {NOT_EXECUTED}, because it changes {attempt.outside_change}"))

    def _undo(self, info: MethodInfo, savepoint: Savepoint[Any] | None) -> bool:
        """Undo the call that has just run, which the caller must then refuse. Return False if that is impossible.

        Without a savepoint, this replica restarts. It logs the refusal first, or a retry would repeat the call's I/O.
        """
        if savepoint is not None:
            savepoint.roll_back()
        elif self._host.restart_to_check(info.method, True):
            self.ends_batch = True
        else:
            return False
        return True

    def _try(self, attempt: Attempt, savepoint: Savepoint[Any]) -> None:
        """Repeat a sampled call on a copy, unless that would repeat an effect, or the call has made it costly."""
        if not attempt.is_repeatable:
            return
        is_affordable = attempt.must_try or self._measure_is_cheap(attempt.actors[0])
        if not is_affordable and self._makes_costly_trial(attempt):
            is_affordable = self._takes_trial(attempt.info, attempt.actors, attempt.command)
        if not is_affordable:
            return
        is_large = not self.is_below(attempt.actors, COSTLY_CHECK_BYTES)
        attempt.digest = cache(partial(self.digest_or_zero, attempt.actors, False))
        # A huge state is not loaded by its check. If it does not load, its next stored snapshot reports that.
        with suppress(Exception) if is_large else nullcontext():
            if not savepoint.reproduces(attempt.digest):
                attempt.effect = TRIAL_DIFFERS

    def _with_sample(self, outcome: Outcome, attempt: Attempt, size: int) -> Outcome:
        """Return an outcome with what the next leader should know about the method."""
        info = attempt.info
        is_untried = attempt.is_due and attempt.digest is None and attempt.may_be_tried and attempt.is_repeatable
        needs_trial = is_untried and not (outcome.new_state or outcome.actors or info.method == TRANSACTION)
        return replace(outcome, sample=Sample(info.calls, info.bytes_per_call, size, needs_trial))

    def _record(self, attempt: Attempt) -> Outcome | None:
        """Return the outcome of a call that has passed its checks, with the state if it cannot be replayed."""
        info = attempt.info
        participants = self.take_participants()
        findings = NO_FINDINGS
        is_unfit = bool(attempt.effect and not attempt.by_state and info.names)
        info.flagged_in_a_row = info.flagged_in_a_row + 1 if is_unfit else 0
        if is_unfit:
            is_seen = attempt.effect != TRIAL_DIFFERS
            findings = self._record_findings([Finding(name, attempt.effect, is_seen) for name in info.names])
        # S3. Dropped inputs are no finding, because the next call may get less.
        by_state = attempt.by_state or is_unfit or attempt.has_dropped_inputs
        if by_state or self.findings:
            by_state = self.logs_state(info, attempt.command[2], by_state)
        clock_ns = attempt.clock_ns
        if clock_ns > self.clock_ns:
            self.clock_ns = clock_ns
        if by_state or self._needs_state:
            actors = participants or attempt.actors
            state = self._log_state(actors)
            if by_state and self.is_uncopyable(actors):  # every replay would repeat the call's effects
                self._refuse_uncopyable(info, actors)
            if state:
                self._record_copy(info, len(state))
                return Outcome(
                    attempt.result, clock_ns=clock_ns, actors=participants, new_state=state, findings=findings
                )
        return self._outcome_for_replay(attempt, participants, findings)

    def _refuse_uncopyable(self, info: MethodInfo, actors: Actors) -> None:
        for instance in map(self.instance_of, actors):
            try:
                check_copyable(instance)
            except UsageError as error:
                if self._undo(info, None):
                    refused = not_executed(type(instance), info.method, error)
                    vars(refused)[HAS_EFFECT] = bool(self._execution.effect)
                    raise refusal_after_io(refused) from None

    def _outcome_for_replay(
        self, attempt: Attempt, participants: Actors, findings: tuple[Finding, ...]
    ) -> Outcome | None:
        info = attempt.info
        clock_ns = attempt.clock_ns
        if info.is_read and self._execution.cursor is None:
            return Outcome(clock_ns=clock_ns, findings=findings) if clock_ns or findings else None
        actors = participants or attempt.actors
        if len(actors) > 1 and not participants:  # a transaction that was rolled back
            return outcome_of(info.method, attempt.result, clock_ns=clock_ns, findings=findings)
        digest = self._digest_after(attempt, participants)
        sent = self.sent_digest(actors)
        outcome = outcome_of(info.method, attempt.result, digest, sent, clock_ns, participants, findings)
        if info.large_trials and attempt.digest is not None:
            outcome = replace(outcome, had_large_trial=True)
        if attempt.other_results or (outcome.checksum and not outcome.error):
            with self.inspecting(attempt.actors[0]):
                outcome = with_all_results(outcome, info.method, attempt.result, attempt.other_results)
        return outcome

    def _run_users_repair(self, actors: Actors, command: Call) -> None:
        """Apply the ``repair`` of `accept_state`. It needs no savepoint, because a diverged state serves nobody."""
        method, arguments, moment = command
        if arguments != NO_ARGUMENTS and actors[0] in self.verifier.differences:
            result = self.run((method.replace(ACCEPT_STATE, "__ray_call__"), arguments, moment))
            if error_in(result):
                raise Replaced(REFUSE, pack((result,)))

    def _has_done_io(self) -> bool:
        return bool(self._execution.effect) or self._execution.has_called_steps

    def _check_threads(self, info: MethodInfo, actors: Actors, savepoint: Savepoint[Any] | None) -> None:
        execution = self._execution
        execution.has_started_thread = False
        strays = self._host.end_threads(execution.threads, map(self.instance_of, actors))
        if strays is StrayThreads.NONE:
            return
        if strays is StrayThreads.ENDED:
            if self._undo(info, savepoint):
                raise refusal(UsageError(f"{self.call_label(info, actors)} was rolled back, because {LEFT_THREAD}"))
            # The method is checked already, so this kind of command never has a savepoint.
            self._host.warn(f"a thread of {self.call_label(info, actors)} was ended, because {LEFT_THREAD}")
        self._needs_state = True  # a replay would not wait for the thread

    def _unless_thread_is_left(self, actor: str, result: bytes) -> bytes:
        """Return the result of a read that has started a thread, or an error if that thread had to be ended."""
        self._execution.has_started_thread = False
        if self._host.end_threads(self._execution.threads, [self.instance_of(actor)]) is StrayThreads.ENDED:
            self._execution.threads = []  # without a rollback, it refers to the state until it wakes up
            return pack_exception(UsageError(f"a read-only method has failed, because {LEFT_THREAD}"))
        return result

    def _record_copy(self, info: MethodInfo, size: int) -> None:
        """Record the size of the state that a call has logged, and warn once if that makes its method slow."""
        if size > MAX_SHARED_SLOT_STATE_BYTES:
            self._logs_large_states.add(info.method)
        for name in info.names:
            if size >= COSTLY_CHECK_BYTES and name not in self.copied_bytes:
                self._host.warn(describe_copying(name, size))
            if size >= COSTLY_CHECK_BYTES or name in self.copied_bytes:
                self.copied_bytes[name] = size

    def _abandon_rollback(self) -> StateDiverged | None:
        """Let another replica lead if a rollback has lost an earlier call. Failing that, return the error."""
        differences = self.take_rollback_differences()
        self.verifier.differences |= differences
        return self.divergence_error((*differences,))

    def _is_by_state(self, info: MethodInfo, actors: Actors) -> bool:
        """Return whether an undeclared call is to be replicated by state.

        That is so if its method is unfit for replay, or if it needs verifying and no follower is known to respond.
        """
        if any(name in self.findings for name in info.names):
            return True
        return not self._has_verifier and bool(info.names) and not info.is_read and self.must_verify(actors)
