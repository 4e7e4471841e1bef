"""How a leader lets followers check their states, and repairs those that have diverged (rule E4 in `executor`).

A digest of the state goes into a command's outcome if that is cheap, and otherwise into a later `Audit`. A follower
that disagrees sends a `Report`. The leader then logs its state. If it cannot tell which method has changed a state of
1 MB or more, such repairs repeat, without a rate limit, until the user declares the method.

Audits share a `WorkBudget`. Only the audit after a method's first call, below 1 MB, never waits for it. An audit in a
fork also measures the state's size, and finds a value that an unchecked call has left and that cannot be pickled (G4).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from rayrdma.framework.core.consensus.entries import (
    COMPARE,
    DIGEST,
    DIGEST_RESULT,
    DISPUTE,
    STATE,
    Audit,
    Batch,
    Finding,
    MemorySet,
    Outcome,
)
from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.executor.budget import WorkBudget
from rayrdma.framework.core.executor.commands import (
    COSTLY_CHECK_BYTES,
    Actors,
    Attempt,
    refusal,
)
from rayrdma.framework.core.executor.deferred_digest import DeferredDigest
from rayrdma.framework.core.executor.follower import Follower, read_report
from rayrdma.framework.core.executor.follower_trials import FailedTrial, FollowerTrials
from rayrdma.framework.core.executor.second_replay import Compared, SecondReplay
from rayrdma.framework.core.executor.trial_schedule import TryingFollower
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.execution import Execution, StrayThreads, Watch
from rayrdma.framework.core.state_machine.verifier import Difference
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.transports.blobs.blob import NewBlob
from rayrdma.version import DIGEST_FORMAT

MAX_CALL_DIGEST_BYTES = 1 << 16
"""The state size below which a command's outcome gets a digest whenever the budget has time to spare."""
MAX_TINY_STATE_BYTES, MAX_TINY_DIGEST_NS = 1 << 10, 50_000
"""Below this size, and this assumed duration of its digest, a state is *tiny*: each of its commands gets a digest."""
FORK_NS = 25_000_000
"""The assumed cost of the fork for a background digest."""
COMMANDS_PER_LARGE_AUDIT = 1024
"""How many commands change a large state or a primitive before it gets an audit."""
MAX_AUDITS_AT_ONCE = 16
FOLLOWER_WAIT_NS = 250_000_000
"""How long a result waits for a follower, beyond twice its execution time, before the leader logs its state instead."""
BACKGROUND_TIMEOUT_S, BACKGROUND_BYTES_PER_S = 30.0, 1 << 20
"""A background call is killed after this timeout, plus the time that the state takes at this speed."""
SUSPECT_SEPARATOR = " or "
NO_FINDINGS: tuple[Finding, ...] = ()


class StateDiverged(EnvironmentProblem):
    """No replica can reproduce an acknowledged call, so the actor rejects calls until its state is accepted."""


class Host(NamedTuple):
    """What an executor needs from the process that runs it.

    Attributes:
        key: a secret for the random numbers of the commands that this replica executes first.
        clock: returns a monotonic time in nanoseconds. It only spaces the checkpoints of an atomic actor.
        markers: where the attempts of a stand-alone actor are recorded. A pool has its own.
        verify: whether a stand-alone actor has ``verify=True``.
        on_diverged: called with the difference before this replica fails a call as a leader that has diverged. It may
            raise, so that another replica leads.
        warn: logs one line about a method that cannot be replayed.
        fork: starts a function on a frozen copy of this process, with a timeout in seconds. It returns None if it
            cannot.
        fork_paused: like ``fork``, but the function starts at the first poll, and may change the state. None if this
            replica makes no trials as a follower.
        has_trying_followers: whether the actor has other replicas with a ``fork_paused``.
        has_third_replica: returns whether several other replicas hold the state.
        initial_state: the snapshot from which every replica starts; empty if it is unknown.
        new_watch: creates what watches the commands that this replica executes first; None if nothing does.
        new_blob: turns the large parts of results, states and batches into blobs.
        is_leader: returns whether this replica leads.
        restart_to_check: adds a method's name to ``checked_methods``, and restarts this replica: at once, or when the
            batch that it is executing is decided. It returns False, and does nothing, if the name is there already.
        restart: raises, so that this replica restarts and replays the log. If it returns, the leader serves anyway.
        checked_methods: the methods whose calls are all checked. If there are any, the state machine keeps its history.
        end_threads: takes threads and instances, and ends the threads that keep referring to one of those.
        is_unlimited: whether a stand-alone actor has no ``state_bytes``, so that only its node limits its size.
        store: has an applied slot stored, without waiting for that. It returns False if a restore could still lose the
            slot, unless the actor accepts that with ``flush_seconds`` or has no storage.
    """

    key: bytes = b"\0"
    clock: Callable[[], int] = lambda: 0
    markers: ExecutionMarkers | None = None
    verify: bool = False
    on_diverged: Callable[[Difference], None] = lambda difference: None
    warn: Callable[[str], None] = lambda message: None
    fork: Callable[[Callable[[], bytes], float], BackgroundCall | None] | None = None
    fork_paused: Callable[[Callable[[], bytes], float], BackgroundCall | None] | None = None
    has_trying_followers: bool = False
    has_third_replica: Callable[[], bool] = bool
    initial_state: bytes = b""
    new_watch: Callable[[Execution], Watch] | None = None
    new_blob: NewBlob | None = None
    is_leader: Callable[[], bool] = bool
    restart_to_check: Callable[[str, bool], bool] = lambda method, after_batch: False
    restart: Callable[[], None] = lambda: None
    checked_methods: Collection[str] = ()
    end_threads: Callable[[list[Any], Iterable[Any]], StrayThreads] = lambda threads, instances: StrayThreads.NONE
    is_unlimited: bool = False
    store: Callable[[int], bool] = lambda slot: True


class Auditor(TryingFollower):
    """Sessions that, while they lead, log digests and states for the followers."""

    audits_primitives = True
    """Whether a primitive gets an audit after `COMMANDS_PER_LARGE_AUDIT` commands, even outside transactions."""

    def __init__(
        self, machine: Any, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int, host: Host
    ) -> None:
        super().__init__(machine, max_sessions, memories, cache_bytes, eviction_slots)
        self._host = host
        self.key = host.key
        self.new_blob = self._execution.new_blob = host.new_blob
        self._execution.fork = self._fork
        self.initial_state = host.initial_state
        self.copies_in_background = host.fork is not None
        if host.fork_paused is not None:
            self.trials = FollowerTrials(partial(self._fork, is_paused=True))
        self._outcomes: list[Outcome | None] | None = None  # those of the batch that is being executed first
        self._budget = WorkBudget(self._execution.digest_work)
        # Large states have an account of their own, or one member's debt would suspend the audits of its whole pool.
        self._large_budget = WorkBudget(self._execution.digest_work)
        self._unaudited: dict[str, int] = {}  # how many commands have changed each actor since its last digest
        self._costly: set[str] = set()  # the actors that were not cheap at their last measurement
        self._outgrown: set[str] = set()  # the actors whose latest digest has shown that they are no longer tiny
        self._repaired_at: dict[str, int] = {}  # the slot of each actor's last repair
        self._states_in_flight: list[str] = []  # the actors whose state the uncommitted batch carries
        self._has_verifier = False  # whether a follower has reported since a result last waited for one in vain
        self._follower_deadline_ns = 0
        self._second_replay: SecondReplay | None = None  # that of the current term, once the log's end is applied
        # What `Host.on_diverged` has raised. A nested call makes it the method's result, so it is raised again.
        self._step_down_error: Exception | None = None

    @abstractmethod
    def export_state(self, actors: Actors) -> bytes:
        """Return the serialized state of some actors, or empty bytes if it cannot be pickled."""

    @abstractmethod
    def is_user_actor(self, actor: str) -> bool | None:
        """Return whether an actor has a user's class, or None if it does not exist."""

    @abstractmethod
    def check_copyable(self, actor: str) -> None:
        """Pickle an actor whose digest has failed. If that fails too, its writes are refused until a repair (G4)."""

    def exempt_from_rollbacks(self, actors: Actors) -> None:
        """Make sure that no rollback replays the calls that some actors have executed so far."""

    def _fork(self, function: Callable[[], bytes], is_paused: bool = False) -> BackgroundCall | None:
        fork = self._host.fork_paused if is_paused else self._host.fork
        return None if fork is None else fork(function, BACKGROUND_TIMEOUT_S + self.size / BACKGROUND_BYTES_PER_S)

    def begin_term(self) -> None:
        if self._comparison is not None:  # a leader must not serve a state that the log shows to be wrong
            with self.working("an audit"):
                self._compare_deferred_digest(waits=True)
        self._has_verifier = False
        self._second_replay = None

    @property
    def second_replay(self) -> SecondReplay:
        """The comparisons that precede this term's first call. Use this only once the log's end has been applied."""
        if self._second_replay is None:
            replayed = self.verifier.undigested()
            suspects = {actor: calls for actor, calls in replayed.items() if self.is_user_actor(actor)}
            self.verifier.forget_calls(replayed.keys() - suspects.keys())
            self._second_replay = SecondReplay(suspects, self.current_time_ns(), self._host.has_trying_followers)
            if suspects or (self._deferred_digest is not None and self._deferred_digest.is_awaited):
                self._deferred_digest = None  # it may cover only some of the calls, or belong to an earlier term
        return self._second_replay

    @property
    def has_undigested_calls(self) -> bool:
        """Whether the user's code has run since the last digest, as far as this replica knows. Any thread may ask."""
        has_calls = bool(self._unaudited) if self._host.is_leader() else not self.verifier.is_confirmed
        return has_calls and self.is_user_actor("") is not False  # a pool has no actor with the empty id

    def leaves_snapshots_to_leader(self) -> bool:
        # A leader cannot know which of its digests the follower has compared.
        may_differ = self.is_user_actor("") is not False if self._host.is_leader() else self.has_undigested_calls
        return may_differ and not self._host.has_third_replica()

    def audits_before_serving(self) -> Sequence[Audit] | None:
        if self.second_replay.is_complete:
            return None
        if (deferred := self._deferred_digest) is not None:
            return [Audit(deferred.actor, DIGEST_RESULT)]
        audits = self.second_replay.take_audits()
        if not audits and self.second_replay.is_overdue(self.current_time_ns()):
            self._host.restart()
            self._second_replay = SecondReplay({}, 0, False)
        return audits

    def apply(self, slot: int, batch: Batch) -> list[Any]:
        # Another leader that executes a command has reproduced those slots. One that has diverged only logs refusals.
        if self.unverified and batch.key != self.batch_key(slot) and any(each is not None for each in batch.outcomes):
            self.unverified = {}
        return Follower.apply(self, slot, batch)

    def _digest_after(self, attempt: Attempt, participants: Actors) -> int:
        """Return the digest for the outcome of a command that has just run, or 0 to leave it to an audit."""
        info = attempt.info
        if not info.names:
            return 0
        actors = participants or attempt.actors
        is_transaction = bool(participants)
        is_due = attempt.is_due
        if must_verify := self.may_verify and self.must_verify(actors):
            self._await_follower(actors)
        digest = 0
        if attempt.digest is not None and not is_transaction:
            digest = attempt.digest()
        elif must_verify:
            digest = self.digest_or_zero(actors, is_transaction)
        elif info.is_user_code:
            digest = 0 if is_transaction else self._digest_if_tiny(actors, is_due)
            time_ns = attempt.command[2].time_ns
            if not digest and time_ns >= (self._budget.available_ns if is_due else self._budget.spare_ns):
                with self._budget.spending(time_ns):
                    digest = self.digest_or_zero(actors, is_transaction) if self._may_digest_call(actors) else 0
        if digest:
            for actor in actors:
                self._unaudited.pop(actor, None)
            return digest
        # A rollback takes a different result for a divergence, and followers have yet to show that this one repeats.
        if info.is_user_code and is_due:
            self.exempt_from_rollbacks(actors)
        is_first = info.calls == 1 and info.is_user_code and not is_transaction
        if is_first and not self._was_large(actors[0]):  # a method's first call should not wait for earlier debts
            self._large_budget.refill()
        if info.is_user_code or self.audits_primitives or is_transaction:
            needs_audit = is_transaction or is_first  # at any size
            weight = COMMANDS_PER_LARGE_AUDIT if needs_audit else 1
            for actor in actors:
                self._unaudited[actor] = self._unaudited.get(actor, 0) + weight
        return 0

    def _digest_if_tiny(self, actors: Actors, is_due: bool) -> int:
        actor = actors[0]
        if is_due:  # the actor may have shrunk
            self._outgrown.discard(actor)
        if actor in self._outgrown or actor in self._costly or self.measured_size(actor) >= MAX_TINY_STATE_BYTES:
            return 0
        meter = self._execution.digest_work
        limit_ns = meter.total_ns + MAX_TINY_DIGEST_NS
        digest = self.digest_or_zero(actors, False)
        if meter.total_ns > limit_ns or not digest:
            self._outgrown.add(actor)
        return digest

    def _may_digest_call(self, actors: Actors) -> bool:
        if actors[0] in self._repaired_at:  # only the digest of a single call shows which method is at fault
            return self.is_below(actors, COSTLY_CHECK_BYTES)
        if actors[0] in self._costly:  # measuring it again would take a caller's time
            return False
        return self.is_below(actors, MAX_CALL_DIGEST_BYTES) and all(map(self._measure_is_cheap, actors))

    def _measure_is_cheap(self, actor: str) -> bool:
        """Return whether an actor `is_cheap` now, and remember that."""
        is_cheap = self.is_cheap(actor)
        (self._costly.discard if is_cheap else self._costly.add)(actor)
        return is_cheap

    def _was_large(self, actor: str) -> bool:
        return self.measured_size(actor) >= COSTLY_CHECK_BYTES

    def _begin_background_digest(self, audit: Audit, measures_size: bool) -> bool:
        self._costly.add(audit.actor_id)  # a follower learns that here, for its own term
        return super()._begin_background_digest(audit, measures_size)

    def _await_follower(self, actors: Actors) -> None:
        """Hold back the results of the current slot until a follower has reproduced it."""
        if not self.unverified:
            self._follower_deadline_ns = 0
            self._states_in_flight = []
        self.unverified[self._slot] = (*self.unverified.get(self._slot, ()), *actors)

    def _log_state(self, actors: Actors) -> bytes:
        """Return the state of some actors for an outcome, or empty bytes if it cannot be copied."""
        if state := self.export_state(actors):
            self._on_state_logged(actors)
            for actor in actors:
                self._unaudited.pop(actor, None)
            self._states_in_flight += actors if self.unverified else ()
        return state

    def _publish_state(self, actors: Actors) -> bytes:
        """Return the state that is to replace the followers' states of some actors; empty if it cannot be copied."""
        self._drop_digests(actors)
        return self._log_state(actors)

    def _record_findings(self, findings: Sequence[Finding]) -> tuple[Finding, ...]:
        """Record and log the findings that are new, and return those."""
        new = tuple(
            each
            for each in findings
            if each.method not in self.findings and not (each.is_per_call and each.method in self.flagged)
        )
        self._add_findings(new)
        for finding in new:
            self._host.warn(f"{finding.method} {finding.reason}; {_consequence(finding)}")
        return new

    def divergence_error(self, actors: Actors, what: str = "was not executed") -> StateDiverged | None:
        """Return the error with which this replica, as the leader, must fail a call to these actors, if any."""
        for difference in filter(None, map(self.verifier.differences.get, actors)):
            try:
                self._host.on_diverged(difference)
            except Exception as error:
                self._step_down_error = error
                raise
            return StateDiverged(
                f"the call {what}, because no replica can reproduce an acknowledged call: {difference.text}; "
                "give up that result and continue with rayrdma.accept_state(actor)"
            )
        return None

    def _accept_state(self, actors: Actors, has_changed: bool = False) -> tuple[bytes, Outcome | None]:
        """Execute `accept_state`. ``has_changed`` says whether this command has already changed the state."""
        result = dump(None, "the result")
        difference = self.verifier.differences.get(actors[0])
        findings = NO_FINDINGS
        if difference is not None:
            self._host.on_diverged(difference)
            is_small = self.is_below(actors, COSTLY_CHECK_BYTES)
            findings = self._record_findings(_findings_of(difference, is_small))
        state = self._publish_state(actors)
        if not state:
            remedy = 'remove that value, as in accept_state(actor, repair=lambda self: setattr(self, "name", None))'
            raise refusal(UsageError(f"the state cannot be accepted, because it cannot be pickled; {remedy}"))
        lost = self._lost_results() if difference is not None or has_changed else None
        return result, Outcome(result, new_state=state, findings=findings, lost_results=lost)

    def audit(self, request: Audit, slot: int) -> bytes:
        if self._outcomes is None:
            result = super().audit(request, slot)
            if self._host.is_leader():  # it is applying the end of its predecessor's log
                self._compare_deferred_digest(waits=True)
            return result
        actor = request.actor_id
        outcome = None
        if request.wants == DISPUTE:
            self.verifier.dispute(actor, slot, [(each.method,) for each in request.findings])
        elif request.wants == COMPARE:
            outcome = self._digest_to_compare(request)
        elif actor not in self.verifier.differences and self.is_user_actor(actor) is not None:
            if request.wants == DIGEST:
                outcome = self._audit_digest(request) if actor in self._unaudited else None
            elif request.wants == DIGEST_RESULT:
                outcome = self._deferred_outcome(actor) if self._is_digesting(actor) else None
            else:
                outcome = self._repair(request)
        elif request.findings and self.is_user_actor(actor) is None:  # they also concern the other actors of its class
            outcome = Outcome(findings=self._record_findings(request.findings))
        self._outcomes.append(outcome)
        return b""

    def _digest_to_compare(self, request: Audit) -> Outcome | None:
        """Execute a `COMPARE`. No call runs meanwhile, so a fork would only slow the digest down."""
        actor = request.actor_id
        if self._deferred_digest is not None:
            return None
        self.second_replay.on_logged(actor, self._slot)
        if self._was_large(actor) or actor in self._costly:  # the followers compute theirs at the same time
            self._deferred_digest = DeferredDigest(0, request, self._slot, None)
            return Outcome(format=DIGEST_FORMAT, digest_follows=True)
        return self._digest_now(actor)

    def _deferred_outcome(self, actor: str) -> Outcome | None:
        deferred = self._deferred_digest
        if deferred is None or not deferred.is_ready:
            return None
        self._deferred_digest = None
        if deferred.is_awaited:
            return self._digest_now(actor)
        digest = self._result_of(deferred)
        if not digest:  # the fork has failed, so the audit is due again
            self._unaudited[actor] = COMMANDS_PER_LARGE_AUDIT
            return None
        self._large_budget.charge(self.time, max(FORK_NS, deferred.work_ns))
        return Outcome(state=digest, format=DIGEST_FORMAT, audited_size=deferred.size)

    def _audit_digest(self, request: Audit) -> Outcome | None:
        actor = request.actor_id
        if self.time < self._budget.available_ns:
            return None
        is_slow = not self._measure_is_cheap(actor) and self.copies_in_background
        if self._must_postpone_digest(actor, self.time):
            return None
        if is_slow and self._begin_background_digest(request, measures_size=True):
            self._unaudited.pop(actor, None)
            return Outcome(format=DIGEST_FORMAT, digest_follows=True)
        with self._budget.spending(self.time):
            return self._digest_now(actor)

    def _digest_now(self, actor: str) -> Outcome:
        self._unaudited.pop(actor, None)
        if not (digest := self.digest_or_zero((actor,), True)):
            self.check_copyable(actor)
            if not (digest := self.audit_digest(actor)):
                self.second_replay.give_up(actor)
        return Outcome(state=digest, format=DIGEST_FORMAT)

    def _must_postpone_digest(self, actor: str, time_ns: int) -> bool:
        """Return whether a digest has to wait. Only one at a time runs in the background, within a budget."""
        if actor not in self._costly or not self.copies_in_background:
            return self._is_digesting(actor)
        return self._deferred_digest is not None or time_ns < self._large_budget.available_ns

    def _repair(self, request: Audit) -> Outcome:
        actors = (request.actor_id,)
        findings = self._record_findings(request.findings)
        state = self._publish_state(actors)
        if state:
            self._repaired_at[request.actor_id] = self._slot
            if len(state) < COSTLY_CHECK_BYTES and any(SUSPECT_SEPARATOR in each.method for each in request.findings):
                self._budget.refill()  # so that the next calls get digests, which show the method at fault
        return Outcome(new_state=state, findings=findings)

    def due_audits(self) -> Sequence[Audit] | None:
        now = self.current_moment().time_ns
        audits = self._audits_for(self._failed_trials())  # this replica made those trials as a follower
        is_waiting = bool(self.unverified) or (self.trials is not None and self.trials.is_pending)
        if self.unverified:
            self._follower_deadline_ns = self._follower_deadline_ns or now + FOLLOWER_WAIT_NS + 2 * (now - self.time)
            waiting = dict.fromkeys(actor for actors in self.unverified.values() for actor in actors)
            if now >= self._follower_deadline_ns:
                self._has_verifier = False
                audits += [Audit(actor, STATE) for actor in waiting]
        if (deferred := self._deferred_digest) is not None:
            if deferred.actor in self.verifier.differences:  # this replica's digest is not to be trusted
                self._deferred_digest = None
            elif deferred.is_ready:
                audits.append(Audit(deferred.actor, DIGEST_RESULT))
        if now < self._budget.available_ns:
            return audits if deferred or self._unaudited or is_waiting else None
        has_postponed = False
        for actor, count in [*islice(self._unaudited.items(), 16 * MAX_AUDITS_AT_ONCE)]:
            if len(audits) >= MAX_AUDITS_AT_ONCE:
                break
            if (is_user_actor := self.is_user_actor(actor)) is None or actor in self.verifier.differences:
                del self._unaudited[actor]
            elif self._must_postpone_digest(actor, now):
                has_postponed = True
            elif count >= COMMANDS_PER_LARGE_AUDIT or (is_user_actor and not self._was_large(actor)):
                audits.append(Audit(actor))
        return audits if audits or deferred or has_postponed or is_waiting else None

    def _audits_for(self, trials: Iterable[FailedTrial]) -> list[Audit]:
        """Return the audits that log the findings of trials, and the states that replace the calls at fault."""
        return [
            Audit(actor, STATE, (finding,))
            for finding, actor, slot in trials
            if finding.method not in self.findings or slot > self._repaired_at.get(actor, 0)
        ]

    def receive_report(self, arguments: bytes) -> Sequence[Audit]:
        report = read_report(arguments)
        if not report.differences and report.slot:
            self._has_verifier = True
            self._confirm(report.slot)
        if not self.second_replay.is_complete:  # a repair would overwrite the other replay; the follower asks again
            verdicts = {actor: each for actor, each in report.compared.items() if self._counts(actor, each)}
            self.verifier.forget_calls(self.second_replay.on_report(verdicts))
            return ()
        audits = self._audits_for(report.failed_trials)
        for actor, difference in report.differences.items():
            if not self.divergence_error((actor,)) and difference.slot > self._repaired_at.get(actor, 0):
                is_small = self.is_below((actor,), COSTLY_CHECK_BYTES)
                audits.append(Audit(actor, STATE, _findings_of(difference, is_small)))
        return audits

    def _counts(self, actor: str, verdict: Compared) -> bool:
        # A snapshot can give two replicas the same replay. Their agreement shows nothing, so wait for a third.
        is_copy = verdict.is_equal and verdict.replayer == self.verifier.replayer_of(actor)
        return not (is_copy and self._host.has_third_replica())

    def _confirm(self, last_slot: int) -> None:
        """Stop holding back the results up to a slot."""
        self.unverified = {slot: actors for slot, actors in self.unverified.items() if slot > last_slot}
        self._follower_deadline_ns = 0

    def on_commit(self, slot: int) -> None:
        logged = self._states_in_flight
        self._states_in_flight = []
        for earlier, actors in [*self.unverified.items()]:
            waiting = [actor for actor in actors if self.is_user_actor(actor) is not None]
            if earlier < slot:
                waiting = [actor for actor in waiting if actor not in logged]
            self.unverified[earlier] = waiting
            if not waiting:
                del self.unverified[earlier]


def _findings_of(difference: Difference, is_small: bool) -> tuple[Finding, ...]:
    """Return a finding for each method of the command at fault, or a single one that lists all suspects.

    A large state gets too few digests to identify the method, so those whose results have differed are blamed.
    """
    reason = "is not deterministic, because a replica could not reproduce it"
    suspects = difference.suspects if is_small else difference.culprits or difference.varying or difference.suspects
    if len(suspects) == 1:
        return tuple(Finding(name, reason) for name in dict.fromkeys(suspects[0]))
    names = sorted({name for names in suspects for name in names})
    return (Finding(SUSPECT_SEPARATOR.join(names), reason),) if names else ()


def _consequence(finding: Finding) -> str:
    if SUSPECT_SEPARATOR in finding.method:
        return "the replica gets the leader's state, and the next divergence will show which method is at fault"
    remedy = "move that work into a function with @rayrdma.step"
    if finding.is_per_call or " " in finding.method:  # the latter describes parts of coroutines, and not a method
        return f"only the leader runs such code, and copies the state each time; {remedy}"
    return f"from now on only the leader runs it, and each call copies the state; {remedy}"
