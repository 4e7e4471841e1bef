"""How a follower or a restore applies a batch that the leader has executed: rules E4 to E6 in `executor`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any
from zlib import crc32

import msgspec

from rayrdma.framework.core.consensus.entries import (
    COMPARE,
    DIGEST_RESULT,
    DISPUTE,
    Audit,
    Batch,
    Command,
    Finding,
    MemorySet,
    Outcome,
    Sample,
)
from rayrdma.framework.core.consensus.expired_sessions import ExpiredSessions
from rayrdma.framework.core.consensus.interface import BackgroundCall, Call, Moment
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.framework.core.executor.commands import Actors, MethodInfo
from rayrdma.framework.core.executor.deferred_digest import Comparison, DeferredDigest
from rayrdma.framework.core.executor.follower_trials import FailedTrial, FollowerTrials
from rayrdma.framework.core.executor.second_replay import Compared
from rayrdma.framework.core.serde.array_digests import old_array_digests
from rayrdma.framework.core.serde.calls import pack_exception
from rayrdma.framework.core.serde.digest import digest_of_picklable_parts
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.outcomes import first_error
from rayrdma.framework.core.state_machine.step_inputs import weight_of
from rayrdma.framework.core.state_machine.verifier import Difference, Replayed, Verifier
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Record

MAX_FINDINGS = 256
LOST_RESULT = pack_exception(
    EnvironmentProblem(
        "the call was executed, but its result was lost with the leader, and its method is not repeatable"
    )
)
"""What a follower caches if its own result differs from one that the leader did not log."""
LACKS_STATE = "the snapshot of the state that accept_state chose is missing"


class Report(Record, frozen=True):
    """A follower's report to the leader.

    Attributes:
        slot: if there are no differences, the follower has reproduced the log up to this slot.
        differences: the actors for which the follower needs the leader's state, by actor id.
        failed_trials: what the follower's trials have found.
        compared: by actor id, the follower's verdict on each digest that a new leader waits for.
    """

    slot: int
    differences: dict[str, Difference]
    failed_trials: tuple[FailedTrial, ...] = ()
    compared: dict[str, Compared] = msgspec.field(default_factory=dict)

    @property
    def needs_action(self) -> bool:
        """Whether the follower repeats this report until the leader has logged a state."""
        return bool(self.differences or self.failed_trials)


class Follower(Sessions, ABC):
    """Sessions that verify each command against its outcome. Subclasses supply the access to the actors.

    Attributes:
        verifier: what this replica has not reproduced.
        findings: why each method that is unfit for replay is so, by the method's name.
        flagged: what the first call of each method that the leader has flagged did. Snapshots omit this.
        trials: None, unless this replica makes the trials that a leader leaves to its followers.
        unchecked_errors: by call name, the first error of each method that raised in a batch without outcomes.
    """

    may_verify = True
    """False if `must_verify` is false for all actors."""

    def __init__(
        self, machine: Any, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int
    ) -> None:
        super().__init__(machine, max_sessions, memories, cache_bytes, eviction_slots)
        self.verifier = Verifier(partial(self.batch_key, 0))  # no batch has slot 0
        self._expired_sessions = ExpiredSessions()
        self.findings: dict[str, str] = {}
        self.flagged: dict[str, str] = {}
        self.trials: FollowerTrials | None = None
        self.unchecked_errors: dict[str, str] = {}
        self._execution: Execution = machine.execution
        self._execution.log_time_ns = lambda: max(self.current_time_ns(), self.time, self.clock_ns)
        self._slot = 0
        self._expected: Iterator[Outcome | None] | None = None
        self._awaited_slot = 0  # the last slot whose result the leader holds back until a follower has verified it
        self._unchecked: set[str] = set()  # the actors with such slots that this replica could not execute
        self._deferred_digest: DeferredDigest | None = None
        self._comparison: Comparison | None = None  # it outlasts the next digest, whose result may never be logged
        self._compared: dict[str, Compared] = {}  # the verdicts that have yet to be reported
        self._background_digest_failed = False  # if so, the next digest is computed in this process

    @abstractmethod
    def describe(self, method: str, arguments: bytes) -> tuple[MethodInfo, Actors] | None:
        """Return what a command calls and the actors that it addresses, or None if it addresses no actor."""

    @abstractmethod
    def call_label(self, info: MethodInfo, actors: Actors) -> str:
        """Return the name of a command for a message."""

    @abstractmethod
    def import_state(self, data: bytes) -> Actors:
        """Install an `Outcome.new_state`, and return the actors that it covers."""

    @abstractmethod
    def state_digest(self, actors: Actors, with_primitives: bool) -> int:
        """Return a digest of the states of some actors. No later rollback replays the calls that it covers."""

    def digest_or_zero(self, actors: Actors, with_primitives: bool) -> int:
        """Return `state_digest`, or 0 if a state cannot be pickled. The next snapshot then names the attribute."""
        try:
            return self.state_digest(actors, with_primitives)
        except Exception:
            return 0

    def inspecting(self, actor: str) -> AbstractContextManager[None]:
        """Return a context in which a hang or a crash is blamed on an actor, although none of its methods runs."""
        return nullcontext()

    def audit_digest(self, actor: str) -> int:
        """Return the digest for an `Audit`. If the state cannot be pickled, that covers the parts that can."""
        try:
            return self.state_digest((actor,), True)
        except Exception:
            with self.inspecting(actor):
                return digest_of_picklable_parts(self.instance_of(actor))

    @abstractmethod
    def instance_of(self, actor: str) -> Any:
        """Return an actor's instance, or None if it is not loaded."""

    @abstractmethod
    def sent_digest(self, actors: Actors) -> int:
        """Return a digest of the messages that some actors have sent so far."""

    @abstractmethod
    def must_verify(self, actors: Actors) -> bool:
        """Return whether any of these actors has ``verify=True``."""

    @abstractmethod
    def _replay_sample(self, call: tuple[MethodInfo, Actors], sample: Sample | None, command: Call) -> bytes:
        """Replay a command that may need a trial, or whose method is on trial. Return its result."""

    def adopt_size(self, mark: tuple[int, int], size: int) -> None:
        """Adopt the size of the state at a `size_mark`, which another process has measured."""

    def take_participants(self) -> Actors:
        """Return the actors that the transactions of the last command have changed."""
        return ()

    @abstractmethod
    def digest_in_background(self, actor: str, measures_size: bool) -> BackgroundCall | None:
        """Start `digest_with_cost` for an actor in the background, or return None if that is impossible."""

    def is_deferred(self, actor: str, outcome: Outcome | None = None, is_command: bool = False) -> bool:
        """Return whether this process has deferred an actor's commands. If so, keep the last one's outcome with it."""
        return False

    def defer_digest(self, request: Audit, stored: Outcome) -> None:
        """Keep the digest of an audit with the commands that it covers, which this process has deferred."""

    def apply(self, slot: int, batch: Batch) -> list[Any]:
        """Replay a batch that another process has executed or that needs no verification."""
        self._slot = slot
        self._expected = iter(batch.outcomes) if batch.outcomes or rules.OUTCOMES.holds_for(self.format) else None
        self._execution.is_replay = True
        try:
            return Sessions.apply(self, slot, batch)
        finally:
            self._execution.is_replay = False

    def _next_outcome(self) -> Outcome | None:
        """Return the logged outcome of the request that is being applied, if it has one."""
        return None if self._expected is None else next(self._expected, None)

    def replay(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command that the leader has executed, or install its state. Return the result to cache."""
        stored = self._next_outcome()
        call = self.describe(method, arguments)
        self._execution.clock_ns = 0
        if call is not None:
            call[0].count_call()
        if stored is not None:
            if stored.sample is not None and call is not None:
                call[0].calls = stored.sample.calls
                call[0].bytes_per_call = stored.sample.bytes_per_call
            if stored.clock_ns or stored.findings or stored.new_state:
                self._adopt(stored)
            if self.may_verify and call is not None and self.must_verify(call[1] + stored.actors):
                self._awaited_slot = self._slot
            if stored.lost_results is not None:
                self._abandon_own_execution(stored)
            if stored.new_state or stored.snapshot_follows:
                return stored.result
            if stored.clock_ns:
                moment.clock_jumps.extend(stored.clock_jumps)
                self._execution.logged_clock_ns = stored.clock_ns
            if stored.inputs:
                moment.inputs.update(stored.inputs)
                self.size += weight_of(stored.inputs)
        self._execution.cursor = None
        self._execution.other_results = []
        if stored is not None and call is not None and (stored.sample or call[0].is_on_trial or call[0].calls == 1):
            result = self._replay_sample(call, stored.sample, (method, arguments, moment))
        else:
            result = self.machine.call(method, arguments, moment)
        participants = self.take_participants()
        if self._execution.unreproduced:
            self.verifier.differences = self.take_rollback_differences() | self.verifier.differences
        if call is None:
            return result
        info, addressed = call
        if self.is_deferred(addressed[0], stored, is_command=True):
            self._unchecked.update(addressed if self.must_verify(addressed) else ())
            return stored.result if stored is not None and stored.result else result
        if (moment.inputs or self._execution.cursor) and (found := self._input_difference(moment, stored)):
            text = f"replaying {self.call_label(info, addressed)} {found}"
            self.verifier.reject_call(text, self._slot, addressed, info.names)
            return LOST_RESULT
        if stored is not None:
            return self._verify(info, addressed, participants, stored, result)
        # A read that went through the log has no outcome, so nothing shows that the leader had the same result.
        if self.verifier.differences and any(actor in self.verifier.differences for actor in addressed):
            return LOST_RESULT
        if self._expected is None and (error := first_error(info.method, result)):
            self.unchecked_errors.setdefault(self.call_label(info, addressed), error)
        return result

    def _input_difference(self, moment: Moment, stored: Outcome | None) -> str:
        cursor = self._execution.cursor
        # A digest shows whether another value of a variable has mattered. Without one, assume that it has.
        if cursor is not None and cursor.other_variable and not (stored is not None and stored.state):
            return f"reads another value of the environment variable {cursor.other_variable}"
        return self._execution.input_difference(moment.inputs)

    def _abandon_own_execution(self, accepted: Outcome) -> None:
        """Give up what an accepted state lacks. This applies even to a replica that has reproduced every call."""
        for session_id, number in accepted.lost_results or ():
            if (session := self._open.get(session_id)) is not None and number in session.answers:
                session.answers[number] = LOST_RESULT
        if accepted.snapshot_follows:  # a restore gets here only if release 0.2.0 did not live to store that snapshot
            self.verifier.differences[""] = Difference(LACKS_STATE, self._slot, ())

    def _lost_results(self) -> tuple[tuple[int, int], ...]:
        """Return the session and number of each command for which this replica has cached `LOST_RESULT`."""
        return tuple(
            (session_id, number)
            for session_id, session in self._open.items()
            for number, result in session.answers.items()
            if result == LOST_RESULT
        )

    def take_rollback_differences(self) -> dict[str, Difference]:
        """Return the first earlier call of each actor that the last command's rollback has not reproduced."""
        calls = self._execution.unreproduced
        self._execution.unreproduced = []
        found: dict[str, Difference] = {}
        for actor, method in calls:
            call = self.describe(f"{method}@{actor}" if actor else method, b"")
            if call is not None and call[0].names not in self.verifier.exempt:
                text = f"replaying {self.call_label(*call)} in a rollback gives another result or state than before"
                found.setdefault(actor, Difference(text, self._slot, (call[0].names,)))
        return found

    def _verify(self, info: MethodInfo, addressed: Actors, changed: Actors, stored: Outcome, result: bytes) -> bytes:
        """Compare a replay with its outcome, and return the result to cache for a client that retries."""
        actors = stored.actors or addressed
        verifier = self.verifier
        sent = None if stored.sent is None else self.sent_digest(actors)
        is_identical = result == stored.result and sent == stored.sent and changed == stored.actors
        if is_identical and not (stored.other_results or stored.had_large_trial):  # the two common cases
            if not stored.state:
                if info.is_user_code:
                    verifier.record_call(actors, info.names)
                return result
            if not verifier.differences and self.digest_or_zero(actors, bool(stored.actors)) == stored.state:
                verifier.forget_calls(actors)
                return result
        info.large_trials += stored.had_large_trial
        digest = partial(self.state_digest, actors, bool(stored.actors))
        others = [actor for actor in changed if actor not in actors] if stored.format else ()
        label = partial(self.call_label, info, addressed)
        replayed = Replayed(result, self._execution.other_results, sent, digest)
        differs = verifier.check(label, info.method, info.names, stored, replayed, actors, self._slot, others)
        # A ticket acknowledges nothing, and without it the caller can neither collect nor cancel its suspended call.
        if stored.error and stored.checksum and stored.checksum == crc32(result):
            return result
        if stored.error and stored.checksum:  # this ticket may be that of another caller
            return LOST_RESULT
        if verifier.differences and any(actor in verifier.differences for actor in actors):
            # If the leader is lost before the repair, a retry would acknowledge a call that nobody has verified.
            if self.must_verify(actors):
                return LOST_RESULT
            # The leader's result comes from a state that this replica lacks, and that `accept_state` may give up.
            if differs and any(not each.varying for each in filter(None, map(verifier.differences.get, actors))):
                return LOST_RESULT
            # An outcome has only the class of an exception, and not a delivery's receipts.
            if not (stored.result or stored.checksum):
                return LOST_RESULT
        elif stored.value_digest and not first_error(info.method, result):
            return result  # if it differs, a digest has shown that it comes from the leader's state all the same
        return (stored.result or LOST_RESULT) if differs else result

    def audit(self, request: Audit, slot: int) -> bytes:
        if request.wants == DISPUTE:
            self.verifier.dispute(request.actor_id, slot, [(each.method,) for each in request.findings])
        if (stored := self._next_outcome()) is not None:
            self._adopt(stored)
            self.compare_with(request, stored)
        return b""

    def compare_with(self, audit: Audit, stored: Outcome) -> None:
        """Compare an actor's state with the digest in an audit's outcome, or begin to."""
        actor, slot = audit.actor_id, self._slot
        if self.is_deferred(actor):
            self._drop_digests((actor,))
            self.verifier.forget_calls((actor,))  # they are compared when the deferred commands are executed
            self.defer_digest(audit, stored)
        elif audit.wants == DIGEST_RESULT:
            if (deferred := self._deferred_digest) is not None and deferred.actor == actor:
                self._begin_comparison(Comparison(deferred, stored, slot))
        elif stored.digest_follows:
            self._begin_digest(audit)
        elif stored.state:
            earlier = self.verifier.differences.get(actor)
            is_equal = self.verifier.check_digest(actor, stored, partial(self.audit_digest, actor), slot)
            if audit.wants == COMPARE:
                self._give_verdict(actor, Compared(slot, is_equal), earlier)

    def _give_verdict(self, actor: str, verdict: Compared, earlier: Difference | None) -> None:
        if not verdict.is_equal:
            if earlier is not None and not earlier.is_disputed:  # this replay is known to be the wrong one
                return
            self.verifier.dispute(actor, self._slot)
        self._compared[actor] = msgspec.structs.replace(verdict, replayer=self.verifier.replayer_of(actor))

    def _begin_digest(self, audit: Audit) -> None:
        actor = audit.actor_id
        self.verifier.begin_digest(actor, self._slot)
        if audit.wants == COMPARE or not self._begin_background_digest(audit, measures_size=False):
            with nullcontext() if rules.WHOLE_DIGESTS.holds_for(self.format) else old_array_digests():
                own = self.audit_digest(actor)
            self._deferred_digest = DeferredDigest(own, audit, self._slot, self.verifier.differences.get(actor))

    def _begin_comparison(self, comparison: Comparison) -> None:
        own = comparison.own
        # A later digest of the same actor covers the same calls.
        if self._comparison is not None and self._comparison.own.actor != own.actor:
            self._compare_deferred_digest(waits=True)
        self._comparison = comparison
        self._deferred_digest = None
        if comparison.expected.audited_size:
            self.adopt_size(own.size_mark, comparison.expected.audited_size)
        # With a difference that only this digest can clear, this replica could not lead anyway.
        self._compare_deferred_digest(waits=own.difference is not None)

    def _compare_deferred_digest(self, waits: bool = False) -> None:
        """Finish the pending comparison, if this replica's digest is ready or it ``waits`` for that."""
        if self._comparison is None or not (waits or self._comparison.own.is_ready):
            return
        deferred, stored, slot = self._comparison
        own = self._result_of(deferred)
        self._comparison = None
        if own and own != stored.state:
            self.verifier.check_digest(deferred.actor, stored, lambda: own, slot)
        elif own:
            self.verifier.confirm_digest(deferred.actor, deferred.slot, deferred.difference)
        if own and deferred.is_awaited:
            self._give_verdict(deferred.actor, Compared(deferred.slot, own == stored.state), deferred.difference)

    def _is_digesting(self, actor: str) -> bool:
        return self._deferred_digest is not None and self._deferred_digest.actor == actor

    def _drop_digests(self, actors: Actors) -> None:
        """Give up the digests of some actors, whose state has been replaced or removed."""
        if any(map(self._is_digesting, actors)):
            self._deferred_digest = None
        if self._comparison is not None and self._comparison.own.actor in actors:
            self._comparison = None

    def _begin_background_digest(self, audit: Audit, measures_size: bool) -> bool:
        """Start an audit's digest in the background. Return False if it must be computed here."""
        actor = audit.actor_id
        has_failed = self._background_digest_failed
        self._background_digest_failed = False
        call = None if has_failed else self.digest_in_background(actor, measures_size)
        if call is not None:
            difference = self.verifier.differences.get(actor)
            self._deferred_digest = DeferredDigest(call, audit, self._slot, difference, self.size_mark())
        return call is not None

    def _result_of(self, deferred: DeferredDigest) -> int:
        """Wait for a digest of this replica and return it; 0 if it has failed."""
        self._background_digest_failed = not (digest := deferred.result())
        if deferred.size:
            self.adopt_size(deferred.size_mark, deferred.size)
        return digest

    def _adopt(self, outcome: Outcome) -> None:
        """Apply the parts of an outcome that do not depend on a replay."""
        if outcome.clock_ns > self.clock_ns:
            self.clock_ns = outcome.clock_ns
        if outcome.findings:
            self._add_findings(outcome.findings)
        if outcome.new_state:
            self.on_state_replaced(self.import_state(outcome.new_state))

    def on_state_replaced(self, actors: Actors) -> None:
        """Forget what was known about the earlier state of some actors, which now have a state from the log."""
        self._drop_digests(actors)
        self._on_state_logged(actors)
        self._unchecked.difference_update(actors)

    def _add_findings(self, findings: Sequence[Finding]) -> None:
        for finding in findings:
            table = self.flagged if finding.is_per_call else self.findings
            table[finding.method] = finding.reason
            if len(table) > MAX_FINDINGS:
                del table[next(iter(table))]

    def forget_findings(self, prefix: str) -> None:
        """Forget the findings about the methods whose names have this prefix, because their class was upgraded."""
        self.findings = {name: why for name, why in self.findings.items() if not name.startswith(prefix)}
        self.flagged = {name: why for name, why in self.flagged.items() if not name.startswith(prefix)}
        if self.trials is not None:
            self.trials.forget(lambda name: name.startswith(prefix))

    def _failed_trials(self) -> Sequence[FailedTrial]:
        """Return what this replica's trials have found, as far as the log does not account for it."""
        return self.trials.poll(self.findings) if self.trials is not None and self.trials.is_pending else ()

    def _on_state_logged(self, actors: Actors) -> None:
        """Forget the calls that some actors have executed so far, because the log has their state or their end."""
        self.verifier.reset(actors)
        if self.trials is not None:
            self.trials.on_state_logged(actors)

    def cached_result(self, command: Command) -> bytes | None:
        """Return the cached result of a command, or None if the leader may have a different one."""
        result = super().cached_result(command)
        return None if result == LOST_RESULT else result

    @property
    def has_diverged(self) -> bool:
        return bool(self.verifier.differences)

    @property
    def may_have_diverged(self) -> bool:
        return bool(self.verifier.differences) or self._comparison is not None

    def report(self, previous: Report) -> Report | None:
        """Return what the leader must learn from this replica, given its last report that had no differences."""
        self._compare_deferred_digest()
        differences = self.verifier.differences
        slot = previous.slot if self._unchecked else self._awaited_slot
        failed = self._failed_trials()
        if self._compared:
            self._compared = {key: each for key, each in self._compared.items() if each != previous.compared.get(key)}
        if differences or failed or self._compared or slot > previous.slot:
            return Report(slot, dict(differences), (*failed,), dict(self._compared))
        return None

    def on_installed(self, slot: int) -> None:
        self._slot = slot

    def extra_state(self) -> bytes:
        return self.verifier.snapshot(self.clock_ns, self.findings)

    def on_session_expired(self, session_id: int, last: int) -> None:
        self._expired_sessions.add(session_id, last, self.time)

    def _apply_without_session(self, request: Command, moment: Moment) -> Any:
        return self._expired_sessions.reply_to(request)

    def restore_extra_state(self, data: bytes) -> None:
        self._expired_sessions = ExpiredSessions()  # a leader may have applied an expiry that was never committed
        self.unverified = {}
        self._unchecked = set()
        self._deferred_digest = self._comparison = None
        self.clock_ns, self.findings = self.verifier.restore(data)
        if self.trials is not None:  # the snapshot may have skipped the states that were logged with these findings
            self.trials.forget(self.findings.__contains__)


read_report: Callable[[bytes], Report] = msgspec.msgpack.Decoder(Report).decode
