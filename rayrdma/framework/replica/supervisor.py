"""The thread that drives a replica and restarts it after a failure.

A replica starts in three steps:
1. The supervisor claims a process id in the actor's `LogDirectory` and creates an `Incarnation` with that id.
2. The incarnation attaches the memories (the copies of the log), opens its socket, and runs `ReplicaProtocol`, whose
   `Replica` reads the log.
3. `StableOmega` sends heartbeats from then on. The replica becomes the leader when that failure detector elects it.

If an incarnation fails, the supervisor reports the cause and starts the next one a second later. A restart that fails,
for example because /dev/shm is full, is retried every second, and the status shows the cause meanwhile.

Threads and locks: `ReplicaSupervisor.lock` protects the incarnation and its state, and is not reentrant. The
supervisor's thread ("replica") holds it while it steps, ends or replaces the incarnation, but not while it sleeps.
Callers in this process take it to execute their calls, and the storage thread and checkpoints take it to copy the
state. The heartbeat thread does not need it, so a slow method does not delay heartbeats.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from queue import Empty, SimpleQueue
from typing import TypeVar

from rayrdma.framework.code.importer import USER_PROCESS_MODULES, Modules
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.core_sharing import CoreSharing
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.spin import BusyWait
from rayrdma.framework.core.consensus.interface import BackgroundCall, CodeUnavailable
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.consensus.state import ExecutionLost, ReplicaState
from rayrdma.framework.core.executor.follower import Report
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.execution import Launcher
from rayrdma.framework.core.state_machine.verifier import Difference
from rayrdma.framework.node.heartbeats import Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.membership import ReplicaId
from rayrdma.framework.persistence.ownership import encode_stored_snapshot
from rayrdma.framework.replica.election import Candidacy
from rayrdma.framework.replica.follower_reports import FollowerReports
from rayrdma.framework.replica.incarnation import (
    Diverged,
    Incarnation,
    Interrupted,
)
from rayrdma.framework.replica.journaler import Journaler
from rayrdma.framework.replica.machine_factory import build_machine
from rayrdma.framework.replica.poll_interval import (
    MIN_FOLLOWER_POLL_S,
    NEW_LEADER_PERIOD_S,
    NEW_LEADER_POLL_S,
    next_poll_interval,
)
from rayrdma.framework.replica.protocol import on_main_thread
from rayrdma.framework.spec.actor_spec import ActorSpec, Storage
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.local_socket import LocalSocket

T = TypeVar("T")
MAX_SERVE_BURST_S = 0.02
"""How long a leader may serve back-to-back requests before it runs its timers again."""
REQUEST_SPIN_S = 0.0001
"""How long a leader spins for the next request before it sleeps. A caller that calls in a loop is back by then."""
HEALTH_CHECK_INTERVAL_S = 1.0
"""The interval between checks for a stopped actor, a log that has moved to other memories, and dead threads."""
RESTART_DELAY_S = 1.0
"""The pause after an incarnation has failed or could not start."""
MAX_LEADER_CHANGES = 20
"""How many leader changes a replica remembers. The alert on many failovers needs more than ten."""
MAX_REMEMBERED_YIELDS = 64
COMMIT_WAIT_S = 5.0
"""How long a snapshot waits until the batch that the leader has executed is committed."""
BACKGROUND_POLL_S = 0.01
STABLE_AFTER_S = 5.0
"""The failure of an incarnation stays in the status until the next incarnation has run for this long."""
RUN_JOB, RESTART_JOB = "replica", "replica start"
"""The names of the background jobs under which a failed incarnation and a failed restart are reported."""
DELAYS_JOB = "resuming workflows"
"""The name under which a leader reports the tasks whose timers wait, as for room below the size limit."""


class ReplicaSupervisor:
    """The owner of a replica's current incarnation, and of the lock and the thread that drive it.

    The constructor creates the first incarnation, and `start` starts the thread.

    Args:
        claim_id: claims the process id for each new incarnation.
        on_leader_change: called with the process id of each new leader, on the heartbeat thread.
        modules: where this process imports the actor's class from.
        on_progress: called with the lock held whenever the incarnation may have applied commands.
    Attributes:
        incarnation: the current incarnation. During a restart, this is the one that has ended.
        lock: held by whichever thread steps the incarnation or needs a consistent view of its state.
        stopped: set once the replica has stopped permanently.
        has_lost_share: whether this node no longer hosts a part of the log, which stops the replica.
        outdated: whether the replica stopped because the actor was upgraded to code that this process cannot import.
        reports: sends this replica's reports to the leader.
        last_error: the message of the error that ended the last failed incarnation; empty if none has failed.
        leader_changes: the wall-clock time and the new leader's process id of the most recent leader changes.
    """

    def __init__(
        self,
        log_dir: LogDirectory,
        spec: ActorSpec,
        claim_id: Callable[[], ReplicaId],
        on_leader_change: Callable[[int], None],
        modules: Modules,
        on_progress: Callable[[Incarnation], None],
        priority: Priority,
    ) -> None:
        self._priority = priority
        self._has_flights: Callable[[], bool] = lambda: False
        self.log_dir, self.spec, self.on_progress = log_dir, spec, on_progress
        self._claim_id, self._on_leader_change = claim_id, on_leader_change
        self._modules = modules
        self._spin, self._core = BusyWait(REQUEST_SPIN_S), CoreSharing()
        self.lock, self.stopped = threading.Lock(), threading.Event()
        self.outdated = self.has_lost_share = False
        self.last_error = ""
        self.leader_changes: deque[tuple[float, int]] = deque(maxlen=MAX_LEADER_CHANGES)
        self._yielded_slots: deque[int] = deque(maxlen=MAX_REMEMBERED_YIELDS)
        self._alert_until = 0.0
        self._checked_methods: set[str] = set()
        self.reports = FollowerReports(self.spec.origin, self._current_report, lambda: self.log_dir, self.stopped)
        # If the class cannot be loaded, raise here, before a process id is claimed. A pool loads no class yet.
        machine = build_machine(spec, modules, on_main_thread, blobs=log_dir.blobs)
        self.incarnation = self._create_incarnation(None if isinstance(machine, Pool) else machine)
        self.thread = threading.Thread(target=self._run, name="replica", daemon=True)

    def start(self, launcher: Launcher, has_flights: Callable[[], bool]) -> None:
        """Start the thread that drives the replica.

        Args:
            launcher: makes the calls to Ray of all incarnations.
            has_flights: returns whether any of those calls is unfinished. It must not take `lock`.
        """
        self._has_flights = has_flights
        self._launcher = self.incarnation.machine.execution.launcher = launcher
        self.thread.start()
        forks.register(self)

    def stop(self) -> None:
        """Stop the replica permanently, and wait until its thread has exited."""
        with self.lock:
            # Only a running incarnation is woken, because any other may have closed its socket.
            running = not self.stopped.is_set() and self.incarnation.running
            self.stopped.set()
            if running:
                self.incarnation.socket.ring()
        self.thread.join()

    def forked(self) -> None:
        """Mark the replica as stopped in a forked child. It keeps running in the parent."""
        self.lock, self.stopped = threading.Lock(), threading.Event()
        self.stopped.set()
        self.incarnation.forked()

    @property
    def is_leader(self) -> bool:
        """Whether this replica is running and is the leader."""
        incarnation = self.incarnation
        return incarnation.running and incarnation.replica.leader is not None

    def running_incarnation(self) -> Incarnation | None:
        """Return the current incarnation, or None if it restarts or has lost its share. The caller must hold `lock`.

        Raises:
            EnvironmentProblem: this replica has left the actor.
        """
        if self.stopped.is_set():
            if self.check_share_lost():
                return None
            self.log_dir.check_available()
            raise EnvironmentProblem("this process has left the actor; join it again to make more calls")
        return self.incarnation if self.incarnation.running else None

    def restart_cause(self) -> str:
        """Return why the replica is restarting, or why its last restart has failed."""
        error = self.incarnation.error
        return background_failures.failures(self.spec.origin).get(RESTART_JOB) or str(error or "its log has moved")

    def step(self) -> None:
        """Run the incarnation's ready tasks and timers. Any thread may call this method, but must not hold `lock`."""
        with self.lock:
            incarnation = self.incarnation
            try:
                if incarnation.running:
                    incarnation.clock.tick()
                    incarnation.process.step()
                    self.on_progress(incarnation)
                    if incarnation.replica.leader is None:
                        self.reports.wake_if_due(incarnation.executor)
            except BaseException as error:
                incarnation.fail(error)

    def _create_incarnation(self, machine: ActorMachine | None = None, led_before_move: bool = False) -> Incarnation:
        self.log_dir = log_dir = self.log_dir.reload()
        with log_dir.explain_errors():
            replica_id, storage = self._claim_id(), self.spec.storage
            create_journaler = (
                None if storage is None else partial(self._create_journaler, log_dir, replica_id.process, storage)
            )
            on_leader_change = self._record_leader_change
            candidacy = Candidacy(self._priority, lambda: self._has_flights(), led_before_move)
            return Incarnation(
                log_dir,
                self.spec,
                self._modules,
                replica_id,
                candidacy if self.spec.replicas else None,
                on_leader_change,
                create_journaler,
                self._yield_once,
                machine,
                self._checked_methods,
            )

    def _yield_once(self, difference: Difference) -> None:
        """Restart this leader once for a call that it has not reproduced, so that a replica that has can repair it."""
        if difference.slot not in self._yielded_slots:
            self._yielded_slots.append(difference.slot)
            self.reports.send_once(self.incarnation.executor)
            self.incarnation.fail(
                error := Diverged(f"{difference.text}, so this replica restarted to let another one repair it")
            )
            raise error

    def _create_journaler(
        self, log_dir: LogDirectory, process: int, storage: Storage, outbox: LocalSocket
    ) -> Journaler:
        return Journaler(
            storage,
            outbox,
            self._snapshot_for_storage,
            partial(self._stores_snapshots, log_dir, process),
            log_dir.mark_taken_over,
            self.spec.origin,
            lambda: log_dir.has_share,
        )

    def _stores_snapshots(self, log_dir: LogDirectory, process: int) -> bool:
        # A restore cannot replay the calls inside a snapshot, so only the leader may vouch for undigested ones (E9).
        if self.incarnation.executor.has_undigested_calls:
            return self.is_leader
        return log_dir.membership.last_follower() == process

    def _snapshot_for_storage(self) -> tuple[int, bytes] | None:
        """Return the last applied slot and the serialized state after it, or None if this replica has none to trust."""

        def encode(state: ReplicaState) -> bytes:
            return encode_stored_snapshot(self.spec, state.sessions.snapshot())

        def is_in_doubt() -> bool:
            return not self.is_leader and self.incarnation.executor.has_undigested_calls

        def begin(state: ReplicaState) -> tuple[int, BackgroundCall | bytes] | None:
            if is_in_doubt():
                return None
            return state.applied, state.sessions.in_background(lambda: encode(state)) or encode(state)

        if (begun := self.copy_committed(begin)) is None:
            return None
        slot, call = begun
        if isinstance(call, bytes):
            return slot, call
        while (size := call.poll()) is None:
            if self.stopped.wait(BACKGROUND_POLL_S):
                return None
        if size:
            return slot, call.result()
        return self.copy_committed(lambda state: None if is_in_doubt() else (state.applied, encode(state)))

    def copy_committed(self, copy: Callable[[ReplicaState], T]) -> T | None:
        """Return ``copy(state)`` for a state without uncommitted calls, or None if the incarnation has ended.

        Raises:
            EnvironmentProblem: the calls that this replica has executed are not committed in time.
        """
        copies: SimpleQueue[tuple[T] | Exception] = SimpleQueue()
        deadline = monotonic() + COMMIT_WAIT_S

        def take_copy() -> None:
            try:
                copies.put((copy(state),) if monotonic() < deadline else TimeoutError())
            except Exception as error:
                copies.put(error)

        with self.lock:
            if not (incarnation := self.incarnation).running:  # its state may contain a partly applied call
                return None
            if (state := incarnation.replica.state).uncommitted is None:
                return copy(state)
            state.when_committed(take_copy)
        while incarnation.running:
            with contextlib.suppress(Empty):
                if isinstance(found := copies.get(timeout=MIN_FOLLOWER_POLL_S), Exception):
                    raise found
                return found[0]
            with self.lock:  # a copy that has begun holds the lock until it is complete
                if copies.empty() and monotonic() > deadline:
                    raise EnvironmentProblem("the state cannot be copied now, because the log commits no calls")
        return None

    def _current_report(self, previous: Report) -> Report | None:
        with self.lock:
            incarnation = self.incarnation
            is_follower = incarnation.running and incarnation.replica.leader is None
            return incarnation.executor.report(previous) if is_follower else None

    def _record_leader_change(self, leader: int, had_leader: bool) -> None:
        if had_leader:  # the first leader that a new incarnation sees is not a change
            self.leader_changes.append((time.time(), leader))
            self._alert_until = monotonic() + NEW_LEADER_PERIOD_S
        with background_failures.attempt(self.spec.origin, "on_leader_change callback"):
            self._on_leader_change(leader)

    def _run(self) -> None:
        """Run one incarnation after another, until this replica stops permanently."""
        try:
            while True:
                incarnation = self.incarnation
                try:
                    self._drive(incarnation)
                except (Exception, InvariantBroken) as error:
                    incarnation.fail(error)
                with self.lock, background_failures.attempt(self.spec.origin, "replica shutdown"):
                    incarnation.close()
                if incarnation.error is not None:
                    self._report(incarnation.error)
                if not self._restart():
                    return
        finally:
            self.stopped.set()
            if not self.outdated:
                for job in RUN_JOB, RESTART_JOB, DELAYS_JOB:
                    background_failures.resolve(self.spec.origin, job)

    def _drive(self, incarnation: Incarnation) -> None:
        """Step an incarnation until it fails, its log moves to other memories, or this replica stops."""
        next_check = 0.0
        stable_at = monotonic() + STABLE_AFTER_S
        sleep_s = MIN_FOLLOWER_POLL_S
        has_changed = True
        cpu_s = time.thread_time()
        while not self.stopped.is_set() and incarnation.error is None:
            was_idle = incarnation.omega.idle
            self.step()
            if (now := monotonic()) > next_check and incarnation.error is None:
                if self.check_share_lost():
                    self.stopped.set()
                elif self.log_dir.moved:
                    return
                else:
                    self._check_threads(incarnation)
                    self._report_delays(incarnation)
                    incarnation.memories.check()
                    incarnation.process.carrier.service.sweep_if_due()
                if now > stable_at:
                    background_failures.resolve(self.spec.origin, RUN_JOB)
                next_check = monotonic() + HEALTH_CHECK_INTERVAL_S
            if incarnation.error is None and (idle_s := incarnation.process.idle_seconds):
                previous_cpu_s = cpu_s
                cpu_s = time.thread_time()
                # A replica in a user's process serves that process's reads.
                is_awaited = incarnation.executor.may_verify or self._modules is USER_PROCESS_MODULES
                sleep_s = next_poll_interval(
                    sleep_s, has_changed=has_changed, work_s=cpu_s - previous_cpu_s, is_awaited=is_awaited
                )
                if monotonic() < self._alert_until and not self.is_leader:
                    sleep_s = NEW_LEADER_POLL_S
                has_changed = incarnation.wait_for_work(min(idle_s, sleep_s))
                # The replica has just become active. Its polls were scheduled at the long idle interval, so poll now.
                if was_idle and not incarnation.omega.idle:
                    incarnation.process.poll_now()
                # Poll after every sleep only if all memories are local, because a remote poll costs a message.
                if self.log_dir.segments.single_node:
                    self._serve_burst(incarnation)
                    incarnation.process.poll_now()

    def _report_delays(self, incarnation: Incarnation) -> None:
        """Make the actor's status show the accepted work that cannot continue."""
        planner = incarnation.executor.planner
        delays = planner.describe_delays() if planner is not None and self.is_leader else ""
        background_failures.update(self.spec.origin, DELAYS_JOB, EnvironmentProblem(delays) if delays else None)

    def _check_threads(self, incarnation: Incarnation) -> None:
        """Raise EnvironmentProblem if a thread that an incarnation needs has died."""
        for part in incarnation.omega, incarnation.journaler:
            # The storage thread ends on purpose when another cluster takes the actor over.
            if part is not None and not (thread := part.thread).is_alive() and not self.log_dir.taken_over:
                raise EnvironmentProblem(f"thread {thread.name!r} has died; its traceback is in the process's log")

    def _report(self, error: Exception) -> None:
        """Report the error that ended an incarnation, and pause so that a persistent one does not cause a busy loop."""
        if isinstance(error, ExecutionLost):  # an ordinary part of a change of leader
            return
        self.last_error = str(error)
        # Neither case is a background failure: an interrupted caller gets its own exception, and a missing directory
        # is handled by the manager.
        if isinstance(error, Interrupted) or not self.log_dir.has_share:
            return
        background_failures.report(self.spec.origin, RUN_JOB, error)
        if isinstance(error, CodeUnavailable) and self._modules is USER_PROCESS_MODULES:
            self.outdated = True  # the program cannot import the new version, so other replicas serve its calls
            self.stopped.set()
        self.stopped.wait(RESTART_DELAY_S)

    def _restart(self) -> bool:
        """Start the next incarnation, retrying until that succeeds. Return False if this replica stops first."""
        ended = self.incarnation
        led_before_move = ended.error is None and ended.omega.claimant == ended.replica_id.process
        while True:
            with self.lock, background_failures.attempt(self.spec.origin, RESTART_JOB):
                if self.stopped.is_set() or self.check_share_lost():
                    return False
                self.incarnation = self._create_incarnation(led_before_move=led_before_move)
                self.incarnation.machine.execution.launcher = self._launcher
                return True
            self.stopped.wait(RESTART_DELAY_S)

    def check_share_lost(self) -> bool:
        """Update and return `has_lost_share`: the actor was stopped or has moved, or /dev/shm was emptied."""
        self.has_lost_share = self.has_lost_share or not self.log_dir.has_share
        return self.has_lost_share

    def _serve_burst(self, incarnation: Incarnation) -> None:
        """If this replica is the leader, serve back-to-back requests and skip all other work.

        The burst ends after `MAX_SERVE_BURST_S`, or when the log's ring buffer is nearly full and the leader must poll
        for snapshots.
        """
        replica, deadline = incarnation.replica, monotonic() + MAX_SERVE_BURST_S
        has_spun = False
        while (leader := replica.leader) is not None and not leader.needs_snapshot:
            with self.lock:
                try:
                    if not (incarnation.running and incarnation.serve()):
                        return
                except (Exception, InvariantBroken) as error:
                    incarnation.fail(error)
                    return
            if monotonic() > deadline:
                return
            if has_spun:  # only now, so that the check does not delay the response
                self._core.on_served()
            has_spun = self._spin.until(incarnation.socket.is_ready)
            if not (has_spun or self._linger(incarnation, deadline)):
                return

    def _linger(self, incarnation: Incarnation, deadline: float) -> bool:
        """Sleep until the next timer or the burst's deadline, and return whether a request may have arrived."""
        with self.lock:
            if not incarnation.running:
                return False
            self.on_progress(incarnation)
            sleep_s = min(incarnation.process.idle_seconds, deadline - monotonic())
        return sleep_s > 0 and bool(incarnation.socket.is_ready(sleep_s))
