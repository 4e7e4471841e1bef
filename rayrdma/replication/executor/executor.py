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
    E6  A batch without a key is from an earlier release. It is replayed with the real clock, and is not verified.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, NamedTuple

from msgspec.structs import replace

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import UNLIMITED_BYTES
from rayrdma.replication.consensus.entries import Audit, Batch, Configure, Expire, Finding, MemorySet, Outcome, Request
from rayrdma.replication.consensus.interface import ACCEPT_STATE, Call, Moment
from rayrdma.replication.consensus.sessions import POSITIONS_PER_SLOT, Sessions, replaced
from rayrdma.replication.executor.budget import TimeBudget
from rayrdma.replication.executor.commands import (
    MAX_AUTOMATIC_STATE_BYTES,
    MAX_DECLARED_STATE_BYTES,
    Actors,
    MethodInfo,
    Replaced,
    is_power_of_two,
    refusal,
)
from rayrdma.replication.executor.follower import Follower, read_report
from rayrdma.replication.pools.members import ExecutionMarkers
from rayrdma.replication.serde.values import dump
from rayrdma.replication.state_machine.outcomes import outcome_of, state_digest
from rayrdma.replication.state_machine.verifier import Difference
from rayrdma.version import FORMAT

MAX_CALL_DIGEST_BYTES = 1 << 16
"""The state size below which a command's outcome gets a digest whenever the time budget allows it."""
DIGEST_TIME_DIVISOR = 200
"""The digests in outcomes, and those in audits, each take at most one part in this many of a leader's time."""
CALL_DIGEST_BURST_NS, AUDIT_BURST_NS = 20_000_000, 200_000_000
"""How much unused time can accumulate for each. It lets every call of a short burst get a digest."""
COMMANDS_PER_LARGE_AUDIT = 1024
"""How many commands change a large state or a primitive before it gets an audit."""
MAX_AUDITS_AT_ONCE = 16
REPAIR_TIME_DIVISOR, REPAIR_BURST_NS = 10, 1_000_000_000
"""The cap on the time that a leader spends on logging states for replicas that have diverged."""
PROBATION_COMMANDS = 256
"""How many commands each get a digest after a divergence with several suspects, so that the next one has only one."""
MAX_TRIAL_NS = 100_000_000
"""A call that took longer than this gets no trial, which would take as long again."""
FOLLOWER_WAIT_NS = 250_000_000
"""How long a result waits for a follower, beyond twice its execution time, before the leader logs its state instead."""
SUSPECT_SEPARATOR = " or "
NO_FINDINGS: tuple[Finding, ...] = ()


class StateDiverged(EnvironmentProblem):
    """No replica can reproduce an acknowledged call, so the actor rejects calls until its state is accepted."""


class Host(NamedTuple):
    """What an executor needs from the process that runs it.

    Attributes:
        key: a secret for the random numbers of the commands that this replica executes first.
        clock: returns a monotonic time in nanoseconds. Results never depend on it.
        markers: where the attempts of a stand-alone actor are recorded. A pool has its own.
        verify: whether a stand-alone actor has ``verify=True``.
        memory_limit: takes the state's size, and returns the largest size that this node's free memory allows.
        on_diverged: called with the difference before this replica fails a call as a leader that has diverged. It may
            raise, so that another replica leads.
        warn: logs one line about a method that cannot be replayed.
    """

    key: bytes = b"\0"
    clock: Callable[[], int] = lambda: 0
    markers: ExecutionMarkers | None = None
    verify: bool = False
    memory_limit: Callable[[int], int] = lambda size: UNLIMITED_BYTES
    on_diverged: Callable[[Difference], None] = lambda difference: None
    warn: Callable[[str], None] = lambda message: None


class Savepoint(NamedTuple):
    """The means to check a command against the state before it.

    Attributes:
        check: takes the command's result. If the command must not be logged, it rolls it back and raises `Replaced`.
        reproduces: returns whether a trial on a copy of the earlier state leads to the same state.
    """

    check: Callable[[bytes], None]
    reproduces: Callable[[], bool]


class Executor(Follower):
    """The sessions of a replicated actor or a pool. They execute first as the leader, and verify as a follower."""

    executes_first = True
    may_verify = True
    """False if `must_verify` is false for all actors."""
    audits_primitives = True
    """Whether a primitive gets an audit after `COMMANDS_PER_LARGE_AUDIT` commands, even outside transactions."""

    def __init__(self, machine: Any, most: int, memories: MemorySet, room: int, tidy: int, host: Host) -> None:
        super().__init__(machine, most, memories, room, tidy)
        self._host, self.key, self._limit = host, host.key, UNLIMITED_BYTES
        self._outcomes: list[Outcome | None] | None = None  # those of the batch that is being executed first
        self._replacements: dict[int, Replaced] = {}  # by position in that batch
        self._needs_state = False  # whether the running command did something that only the leader can know
        self._call_digests = TimeBudget(host.clock, DIGEST_TIME_DIVISOR, CALL_DIGEST_BURST_NS)
        self._audit_digests = TimeBudget(host.clock, DIGEST_TIME_DIVISOR, AUDIT_BURST_NS)
        self._repairs = TimeBudget(host.clock, REPAIR_TIME_DIVISOR, REPAIR_BURST_NS)
        self._unaudited: dict[str, int] = {}  # how many commands have changed each actor since its last digest
        self._probation: dict[str, int] = {}  # how many more of an actor's commands get a digest
        self._repaired_at: dict[str, int] = {}  # the slot of each actor's last repair
        self._states_in_flight: list[str] = []  # the actors whose state the uncommitted batch carries
        self._has_verifier = False  # whether a follower has reported since a result last waited for one in vain
        self._follower_deadline_ns = 0

    @abstractmethod
    def admit(self, call: tuple[MethodInfo, Actors] | None, command: Call) -> bool:
        """Raise `Replaced` if a command must not be executed. Return whether it has ``@rayrdma.by_state``."""

    @abstractmethod
    def savepoint(self, info: MethodInfo, actors: Actors, command: Call, by_state: bool) -> Savepoint | None:
        """Return a savepoint if this call is to be checked. A call that is replicated by state always is."""

    @abstractmethod
    def run(self, command: Call) -> bytes:
        """Execute a command for the first time, and return its packed result."""

    @abstractmethod
    def export_state(self, actors: Actors) -> bytes:
        """Return the serialized state of some actors, or empty bytes if it cannot be pickled."""

    @abstractmethod
    def is_below(self, actors: Actors, max_bytes: int) -> bool:
        """Return whether the states of some actors together are smaller than ``max_bytes``."""

    @abstractmethod
    def is_user_actor(self, actor: str) -> bool | None:
        """Return whether an actor has a user's class, or None if it does not exist."""

    def needs_own_slot(self, request: Request) -> bool:
        return isinstance(request, Configure | Expire)

    def prepare_unexecuted(self, slot: int, batch: Batch, limit: int) -> Batch:
        """Return the batch to propose for a request that `needs_own_slot`, and is applied once it is decided."""
        return batch

    def begin_term(self) -> None:
        self._has_verifier = False

    def apply(self, slot: int, batch: Batch) -> list[Any]:
        if self.unverified and batch.key != self.key:  # another leader has replayed those slots, and continued
            self.unverified = {}
        return super().apply(slot, batch)

    def prepare(self, slot: int, batch: Batch, limit: int) -> tuple[Batch, list[Any] | None]:
        requests = batch.requests
        if requests and self.needs_own_slot(requests[0]):
            return self.prepare_unexecuted(slot, batch, limit), None
        self._slot, self._limit = slot, limit
        outcomes = self._outcomes = []
        self._execution.is_first = True
        try:
            answers = Sessions.apply(self, slot, batch)
        finally:
            self._outcomes, self._execution.is_first = None, False
        if self._replacements:
            changes, self._replacements = self._replacements, {}
            requests = tuple(
                replaced(request, changes[index].method, changes[index].arguments) if index in changes else request  # type: ignore[arg-type]
                for index, request in enumerate(requests)
            )
        return Batch(batch.time, 0, requests, batch.outage_ns, batch.key, tuple(outcomes)), answers

    def execute(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        if (outcomes := self._outcomes) is None:
            return self.replay(method, arguments, moment)
        try:
            result, outcome = self.execute_first((method, arguments, moment))
        except Replaced as replacement:
            self.take_participants()
            self._replacements[moment.seed % POSITIONS_PER_SLOT] = replacement.with_traceback(None)
            result, outcome = self.machine.call(replacement.method, replacement.arguments, moment), None
        if moment.clock_jumps and outcome is not None and not outcome.new_state:
            outcome = replace(outcome, clock_jumps=tuple(moment.clock_jumps))
        outcomes.append(outcome)
        return result

    def execute_first(self, command: Call) -> tuple[bytes, Outcome | None]:
        """Execute a command as the leader, and return its result and outcome. Raise `Replaced` to log another one."""
        call, execution = self.describe(command[0], command[1]), self._execution
        if call is not None:
            if call[0].method == ACCEPT_STATE:
                return self._accept_state(call[1])
            if self.verifier.differences and (error := self.divergence_error(call[1])):
                raise refusal(error)
        is_declared = self.admit(call, command)
        if call is None:
            return self.run(command), None
        info, addressed = call
        if is_declared and not self.is_below(addressed, MAX_DECLARED_STATE_BYTES):
            raise refusal(_too_large_for_state(info))
        by_state = is_declared or ((bool(self.findings) or self.may_verify) and self._is_by_state(info, addressed))
        began = self._host.clock() if (savepoint := self.savepoint(info, addressed, command, by_state)) else 0
        execution.effect, execution.clock_ns, self._needs_state = "is replicated by state" if by_state else "", 0, False
        result = self.run(command)
        if execution.unreproduced and (error := self._abandon_rollback()):
            raise refusal(error)
        effect, clock_ns, is_sampled = execution.effect, execution.clock_ns, False
        if savepoint is not None:
            is_quick = self._host.clock() - began < MAX_TRIAL_NS
            savepoint.check(result)
            info.checks += 1
            is_sampled = info.is_user_code and not effect and is_power_of_two(info.checks)
            if is_sampled and is_quick and self.is_below(addressed, MAX_AUTOMATIC_STATE_BYTES):
                effect = "" if savepoint.reproduces() else "leaves a different state when it is repeated on a copy"
        participants = self.take_participants()
        actors, findings = participants or addressed, NO_FINDINGS
        if clock_ns > self.clock_ns:
            self.clock_ns = clock_ns
        if effect and not by_state and info.names:
            by_state = self.is_below(actors, MAX_AUTOMATIC_STATE_BYTES)
            findings = self._record_findings([Finding(name, effect) for name in info.names], by_state)
        if (by_state or self._needs_state) and (state := self._log_state(actors)):
            return result, Outcome(result, clock_ns=clock_ns, actors=participants, new_state=state, findings=findings)
        if info.is_read:
            return result, Outcome(clock_ns=clock_ns, findings=findings) if clock_ns or findings else None
        if len(actors) > 1 and not participants:  # a transaction that was rolled back
            return result, outcome_of(info.method, result, clock_ns=clock_ns, findings=findings)
        state_hash = self._digest_after(info, actors, bool(participants), is_sampled, command[2].time_ns)
        return result, outcome_of(
            info.method, result, state_hash, self.sent_digest(actors), clock_ns, participants, findings
        )

    def _abandon_rollback(self) -> StateDiverged | None:
        """Let another replica lead if a rollback has lost an earlier call. Failing that, return the error."""
        differences = self.take_rollback_differences()
        self.verifier.differences |= differences
        return self.divergence_error((*differences,))

    def _is_by_state(self, info: MethodInfo, actors: Actors) -> bool:
        """Return whether an undeclared call is to be replicated by state.

        That is so if its method is unfit for replay, or if it needs verifying and no follower is known to respond.
        """
        is_unfit = self.findings and any(name in self.findings for name in info.names)
        if is_unfit or (not self._has_verifier and info.names and not info.is_read and self.must_verify(actors)):
            return self.is_below(actors, MAX_AUTOMATIC_STATE_BYTES)
        return False

    def _digest_after(self, info: MethodInfo, actors: Actors, is_transaction: bool, is_sampled: bool, time: int) -> int:
        """Return the digest for the outcome of a command that has just run, or 0 to leave it to an audit."""
        if not info.names:
            return 0
        digest = 0
        if must_verify := self.may_verify and self.must_verify(actors):
            self._await_follower(actors)
        if self._probation and (left := self._probation.pop(actors[0], 0)):
            self._probation |= {actors[0]: left - 1} if left > 1 else {}
            is_sampled = True
        if must_verify or (is_sampled and self.is_below(actors, MAX_AUTOMATIC_STATE_BYTES)):
            digest = state_digest(lambda: self.state_digest(actors, is_transaction))
        elif time >= self._call_digests.available_ns and info.is_user_code:
            with self._call_digests.spending(time):
                if self.is_below(actors, MAX_CALL_DIGEST_BYTES):
                    digest = state_digest(lambda: self.state_digest(actors, is_transaction))
        for actor in actors:
            if digest:
                self._unaudited.pop(actor, None)
            elif info.is_user_code or self.audits_primitives or is_transaction:
                self._unaudited[actor] = self._unaudited.get(actor, 0) + (
                    COMMANDS_PER_LARGE_AUDIT if is_transaction else 1
                )
        return digest

    def _await_follower(self, actors: Actors) -> None:
        """Hold back the results of the current slot until a follower has reproduced it."""
        if not self.unverified:
            self._follower_deadline_ns, self._states_in_flight = 0, []
        self.unverified[self._slot] = (*self.unverified.get(self._slot, ()), *actors)

    def _log_state(self, actors: Actors) -> bytes:
        """Return the state of some actors for an outcome, or empty bytes if it cannot be pickled."""
        if state := self.export_state(actors):
            self.verifier.reset(actors)
            for actor in actors:
                self._unaudited.pop(actor, None)
            self._states_in_flight += actors if self.unverified else ()
        return state

    def _record_findings(self, findings: Sequence[Finding], is_small: bool) -> tuple[Finding, ...]:
        """Record and log the findings that are new, and return those."""
        new = tuple(finding for finding in findings if finding.method not in self.findings)
        self._add_findings(new)
        for finding in new:
            self._host.warn(f"{finding.method} {finding.reason}; {_consequence(finding, is_small)}")
        return new

    def divergence_error(self, actors: Actors) -> StateDiverged | None:
        """Return the error with which this replica, as the leader, must fail a call to these actors, if any."""
        for difference in filter(None, map(self.verifier.differences.get, actors)):
            self._host.on_diverged(difference)
            return StateDiverged(
                f"the call was not executed, because no replica can reproduce an acknowledged call: {difference.text}; "
                "continue from the current state with rayrdma.accept_state(actor)"
            )
        return None

    def _accept_state(self, actors: Actors) -> tuple[bytes, Outcome | None]:
        result, difference = dump(None, "the result"), self.verifier.differences.get(actors[0])
        findings = NO_FINDINGS
        if difference is not None:
            self._host.on_diverged(difference)
            self._drop_doubtful_results()
            is_small = self.is_below(actors, MAX_AUTOMATIC_STATE_BYTES)
            findings = self._record_findings(_findings_of(difference), is_small)
        if not (state := self._log_state(actors)):
            raise refusal(UsageError("the state cannot be accepted, because it cannot be pickled; stop the actor"))
        return result, Outcome(result, new_state=state, findings=findings)

    # Audits, and the reports of followers

    def audit(self, request: Audit, slot: int) -> bytes:
        if self._outcomes is None:
            return super().audit(request, slot)
        actor, outcome = request.actor_id, None
        actors, count = (actor,), self._unaudited.pop(actor, 0)
        if actor not in self.verifier.differences and self.is_user_actor(actor) is not None:
            if request.with_state:
                outcome = self._repair(request)
            elif count and self.time >= self._audit_digests.available_ns:
                with self._audit_digests.spending(self.time):
                    outcome = Outcome(state=state_digest(lambda: self.state_digest(actors, True)), format=FORMAT)
            elif count:
                self._unaudited[actor] = count
        self._outcomes.append(outcome)
        return b""

    def _repair(self, request: Audit) -> Outcome:
        actors, state = (request.actor_id,), b""
        is_small = self.is_below(actors, MAX_AUTOMATIC_STATE_BYTES)
        findings = self._record_findings(request.findings, is_small)
        # Logging a state takes several copies of it. Followers repeat their reports, so a repair may be postponed.
        if is_small or (
            self.time >= self._repairs.available_ns and 2 * self.size <= self._host.memory_limit(self.size)
        ):
            with self._repairs.spending(self.time):
                state = self._log_state(actors)
        if state:
            self._repaired_at[request.actor_id] = self._slot
            if is_small and any(SUSPECT_SEPARATOR in finding.method for finding in request.findings):
                self._probation[request.actor_id] = PROBATION_COMMANDS
        return Outcome(new_state=state, findings=findings)

    def due_audits(self) -> Sequence[Audit] | None:
        now, audits = self.current_moment().time_ns, []
        for actor in self.verifier.take_undigested():  # the previous leader did not live to audit these
            self._unaudited.setdefault(actor, 1)
        if self.unverified:
            self._follower_deadline_ns = self._follower_deadline_ns or now + FOLLOWER_WAIT_NS + 2 * (now - self.time)
            if now >= self._follower_deadline_ns:
                self._has_verifier = False
                waiting = dict.fromkeys(actor for actors in self.unverified.values() for actor in actors)
                audits += [Audit(actor, with_state=True) for actor in waiting]
        if now < self._audit_digests.available_ns:
            return audits if self._unaudited or self.unverified else None
        for actor, count in [*islice(self._unaudited.items(), 16 * MAX_AUDITS_AT_ONCE)]:
            if len(audits) >= MAX_AUDITS_AT_ONCE:
                break
            if (is_user_actor := self.is_user_actor(actor)) is None:
                del self._unaudited[actor]
            elif count >= COMMANDS_PER_LARGE_AUDIT or (
                is_user_actor and self.is_below((actor,), MAX_AUTOMATIC_STATE_BYTES)
            ):
                audits.append(Audit(actor))
        return audits if audits or self.unverified else None

    def receive_report(self, arguments: bytes) -> Sequence[Audit]:
        report, audits = read_report(arguments), []
        if not report.differences:
            self._has_verifier, self._follower_deadline_ns = True, 0
            self.unverified = {slot: actors for slot, actors in self.unverified.items() if slot > report.slot}
        for actor, difference in report.differences.items():
            if self.divergence_error((actor,)) is None and difference.slot > self._repaired_at.get(actor, 0):
                audits.append(Audit(actor, True, _findings_of(difference)))
        return audits

    def on_commit(self, slot: int) -> None:
        logged, self._states_in_flight = self._states_in_flight, []
        for earlier, actors in [*self.unverified.items()]:
            waiting = [actor for actor in actors if self.is_user_actor(actor) is not None]
            if earlier < slot:
                waiting = [actor for actor in waiting if actor not in logged]
            self.unverified[earlier] = waiting
            if not waiting:
                del self.unverified[earlier]


def _findings_of(difference: Difference) -> tuple[Finding, ...]:
    """Return a finding for each method of the command at fault, or a single one that lists all suspects."""
    reason = "is not deterministic, because a replica could not reproduce it"
    if len(difference.suspects) == 1:
        return tuple(Finding(name, reason) for name in dict.fromkeys(difference.suspects[0]))
    names = sorted({name for names in difference.suspects for name in names})
    return (Finding(SUSPECT_SEPARATOR.join(names), reason),) if names else ()


def _consequence(finding: Finding, is_small: bool) -> str:
    if SUSPECT_SEPARATOR in finding.method:
        return "the replica gets the leader's state, and the next divergence will show which method is at fault"
    if is_small:
        return (
            "from now on only the leader runs it, and each call replicates the state; @rayrdma.by_state declares that"
        )
    return (
        f"every replica still runs it, because the state exceeds {MAX_AUTOMATIC_STATE_BYTES >> 20} MB; add "
        f"@rayrdma.by_state (up to {MAX_DECLARED_STATE_BYTES >> 20} MB), or do that work in the caller"
    )


def _too_large_for_state(info: MethodInfo) -> UsageError:
    return UsageError(
        f"{info.names[0]} was not executed, because @rayrdma.by_state copies the state on every call, and it exceeds "
        f"{MAX_DECLARED_STATE_BYTES >> 20} MB; do the nondeterministic work in the caller, and pass in its result"
    )
