"""A replica of an object in a process of this machine. A thread of its own steps it.

How it starts:
1. `LocalReplica` sees to it that this process has the object's version of its class.
2. It claims a number in the object's `LogDirectory`, and an `Incarnation` begins under that number.
3. The incarnation attaches the memories, opens its socket, and runs `ObjectProtocol`, whose `Replica` reads the log.
4. `LiveOmega` sends heartbeats from then on; the replica leads as soon as that names it.
If anything goes wrong, the incarnation ends and says why, and the next one begins a second later. A restart that fails,
as when /dev/shm is full, is retried each second. The status shows the cause meanwhile.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from rayrdma.actors.objects.code.importer import USERS, Modules
from rayrdma.actors.objects.code.ray_guard import refuse_effects
from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.common.spin import BusyWait
from rayrdma.actors.objects.node.errors import explain_full_shared_memory
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.membership import ReplicaId
from rayrdma.actors.objects.persistence.ownership import stored_snapshot
from rayrdma.actors.objects.replica.incarnation import LONGEST_NAP, NAP, Awaited, Incarnation, Interrupted
from rayrdma.actors.objects.replica.machine_factory import build_machine
from rayrdma.actors.objects.replica.status import (
    NO_PART,
    Failure,
    ReplicaStatus,
    local_failures,
    mail_status,
    pool_status,
    running_method,
)
from rayrdma.actors.objects.replica.wal_writer import StoredLog
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec, Storage
from rayrdma.actors.objects.spec.limits import room
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Region
from rayrdma.model.tasks import Task
from rayrdma.replication.consensus.entries import Command, Open
from rayrdma.replication.consensus.interface import OtherCode
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.consensus.sessions import AskAgain, Sessions
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.outbox import Mail, Receiver
from rayrdma.transports.local_socket import LocalSocket

ASK_AFTER = 0.02
"""Seconds that a read waits for a follower to catch up before the leader is asked."""
ASK_AGAIN = 0.2
"""Seconds without an answer from other machines after which a leader has its caller ask again: it may be deposed."""
BURST = 0.02
"""Seconds for which a leader does nothing but answer, before it sees to its timers."""
AWAKE = 0.0001
"""Seconds for which it looks for the next request before it sleeps. A caller that calls in a loop is back by then."""
LOOK = 1.0
"""Seconds between two looks at whether the object was stopped, or its log has moved."""
ANSWERED = 5.0
"""Seconds without an answer after which a memory on another machine counts as crashed."""
RESTART_DELAY_S = 1.0
"""The pause after an incarnation has failed, or could not start."""
MEASURED = 1 << 20
"""Bytes that a state has to be smaller than if the leader is to measure it for its status: callers wait meanwhile."""
REMEMBERED = 5
"""How many changes of the leader a replica keeps for its status."""
LONG_METHOD = 0.3
"""Seconds that the status waits for a method before it names that."""
STABLE_AFTER_S = 5.0
"""The failure of an incarnation is listed until the next one has run for this long."""
RUN_JOB, RESTART_JOB = "replica", "replica start"


class LocalReplica:
    """A replica in this process. It lasts until it leaves, in one incarnation after the other.

    Args:
        folder: what this machine's processes share of the log.
        spec: what the object is made of.
        claim_id: gives each incarnation its number.
        own: regions of the memories beside those of the log, for `operate`.
        elected: is called with each new leader, on a thread of its own.
        modules: what this process imports; usually the user's own, which have to be the object's.
    Raises:
        OtherCode: this process can not have the object's version of its class.
    Attributes:
        outdated: whether it has ended, for the object has a version by now that this process can not have.
    """

    def __init__(
        self,
        folder: LogDirectory,
        spec: ObjectSpec,
        claim_id: Callable[[], ReplicaId],
        own: Sequence[Region] = (),
        elected: Callable[[int], None] = lambda leader: None,
        modules: Modules = USERS,
    ) -> None:
        build_machine(spec, modules)
        refuse_effects()
        self._folder, self._spec, self._own, self._modules = folder, spec, own, modules
        self._claim_id, self._elected = claim_id, elected
        self._trouble = ""
        self._courier: Any = None  # until there is a message
        self._told: tuple[Any, int] = None, 0  # the term and the news of the mail that the courier was woken for
        self._awake = BusyWait(AWAKE)
        self._measures = 0.0  # not before then
        self._leaders: deque[tuple[float, int]] = deque(maxlen=REMEMBERED)
        self._turn = threading.Lock()  # one thread at a time steps the process
        self._left = threading.Event()
        self.outdated = False
        self._incarnation = self._begin()
        self._thread = threading.Thread(target=self._run, name="replica", daemon=True)
        self._thread.start()
        forks.tell(self)

    def forked(self) -> None:
        """Leave the replica to the parent."""
        self._turn, self._left = threading.Lock(), threading.Event()
        self._left.set()
        self._incarnation.forked()

    def _begin(self) -> Incarnation:
        self._folder = folder = self._folder.reload()
        with explain_full_shared_memory():
            id, storage = self._claim_id(), self._spec.storage
            store = None if storage is None else partial(self._store, folder, id.process, storage)
            return Incarnation(folder, self._spec, self._modules, self._own, id, self._changed, store)

    def _store(self, folder: LogDirectory, process: int, storage: Storage, outbox: LocalSocket) -> StoredLog:
        return StoredLog(
            storage,
            outbox,
            self._snapshot,
            lambda: folder.membership.highest_alive() == process,
            folder.mark_taken_over,
            self._spec.origin,
        )

    def _snapshot(self) -> tuple[int, bytes] | None:
        """Return the last applied slot and the state after it as it is stored, or None if the incarnation is over."""
        with self._turn:
            if not self._incarnation.running:  # its state may hold half of a call
                return None
            state = self._incarnation.replica.state
            return state.applied, stored_snapshot(self._spec, state.sessions.snapshot())

    def checkpoint(self) -> None:
        """Store a snapshot now, if the actor is stored and this replica leads."""
        if (stored := self._incarnation.stored) is not None:
            stored.checkpoint()

    def _changed(self, leader: int, led: bool) -> None:
        if led:  # else nobody did: this process has just been born
            self._leaders.append((time.time(), leader))
        with background_failures.attempt(self._spec.origin, "on_leader_change callback"):
            self._elected(leader)

    @property
    def leader(self) -> int:
        """The number of the process that leads, as far as this one knows."""
        return self._incarnation.omega.leader

    def _run(self) -> None:
        """Run one incarnation after the other, until this replica leaves."""
        try:
            while True:
                incarnation = self._incarnation
                try:
                    self._drive(incarnation)
                except Exception as error:
                    incarnation.fail(error)
                with self._turn, background_failures.attempt(self._spec.origin, "replica shutdown"):
                    incarnation.end()
                if incarnation.error is not None:
                    self._report(incarnation.error)
                if not self._restart():
                    return
        finally:
            self._left.set()
            if not self.outdated:
                for job in RUN_JOB, RESTART_JOB:
                    background_failures.resolve(self._spec.origin, job)

    def _drive(self, incarnation: Incarnation) -> None:
        """Step an incarnation until it fails, its log moves, or this replica leaves."""
        next_check, nap, stable_at = 0.0, NAP, time.monotonic() + STABLE_AFTER_S
        while not self._left.is_set() and incarnation.error is None:
            calm = incarnation.omega.calm
            self._step()
            if (now := time.monotonic()) > next_check and incarnation.error is None:
                if self._is_gone():
                    self._left.set()
                elif self._folder.moved:
                    return
                else:
                    self._check_threads(incarnation)
                if now > stable_at:
                    background_failures.resolve(self._spec.origin, RUN_JOB)
                next_check = time.monotonic() + LOOK
            if incarnation.error is None and (rests := incarnation.process.rests):
                nap = NAP if incarnation.rest(min(rests, nap)) else min(2 * nap, LONGEST_NAP)
                if calm and not incarnation.omega.calm:  # its next polls were planned for much later
                    incarnation.process.look_now()
                if self._folder.segments.single_node:  # on several nodes a poll costs a message
                    self._serve(incarnation)
                    incarnation.process.look_now()

    def _check_threads(self, incarnation: Incarnation) -> None:
        """Raise EnvironmentProblem if a thread that an incarnation needs has died."""
        for thread in incarnation.omega, incarnation.stored:
            # The storage thread ends on purpose when another cluster takes the actor over.
            if thread is not None and not thread.is_alive() and not self._folder.taken_over:
                raise EnvironmentProblem(f"thread {thread.name!r} has died; its traceback is in the process's log")

    def _report(self, error: Exception) -> None:
        """Report the error that ended an incarnation, and pause so that a persistent one does not cause a busy loop."""
        self._trouble = str(error)
        if isinstance(error, Interrupted) or not self._folder.path.exists():  # the caller knows; a stop is no failure
            return
        background_failures.report(self._spec.origin, RUN_JOB, error)
        if isinstance(error, OtherCode) and self._modules is USERS:
            self.outdated = True  # the program cannot import the new version, so other replicas serve its calls
            self._left.set()
        self._left.wait(RESTART_DELAY_S)

    def _restart(self) -> bool:
        """Start the next incarnation, retrying until that works. Return False if this replica has left instead."""
        while True:
            with self._turn, background_failures.attempt(self._spec.origin, RESTART_JOB):
                if self._left.is_set() or self._is_gone():
                    return False
                self._incarnation = self._begin()
                return True
            self._left.wait(RESTART_DELAY_S)

    def _is_gone(self) -> bool:
        """Whether the object was stopped, or has left this machine."""
        return self._folder.removed or self._folder.vacated

    def _serve(self, incarnation: Incarnation) -> None:
        """As the leader, answer callers as long as they follow each other closely, and do nothing else meanwhile."""
        replica, until = incarnation.replica, time.monotonic() + BURST
        while (leader := replica.leader) is not None and not leader.looks:
            with self._turn:
                try:
                    if not (incarnation.running and incarnation.serve()):
                        return
                except Exception as error:
                    incarnation.fail(error)
                    return
            if time.monotonic() > until or not self._awake.until(incarnation.socket.is_ready):
                return

    def _step(self) -> None:
        with self._turn:
            incarnation = self._incarnation
            try:
                if incarnation.running:
                    incarnation.clock.tick()
                    incarnation.process.step()
                    self._tell_courier(incarnation)
            except BaseException as error:
                incarnation.fail(error)

    def _tell_courier(self, incarnation: Incarnation) -> None:
        """Wake it if there is something new to do, for the thread that has the turn."""
        machine, leader = incarnation.machine, incarnation.replica.leader
        if machine.news and leader is not None and self._told != (leader, machine.news) and self._spec.courier:
            self._told = leader, machine.news
            if machine.mails:
                self._courier = self._courier or self._spec.courier(self, self._folder, self._spec)
                self._courier.wake()

    def mail_due(self) -> tuple[list[tuple[str, Receiver]], list[str], float]:
        """Which senders have messages for whom, whose timers are due, and in how many seconds the next one is.

        A sender is the origin of a member of a pool, or empty for an object that is alone.
        """
        with self._turn:
            mails, now = self._incarnation.machine.mails, self._incarnation.replica.state.now()
            routes = [(sender, receiver) for sender, mail in mails.items() for receiver in mail.due]
            times = {sender: time for sender, mail in mails.items() if (time := mail.next_time) is not None}
        later = min((time for time in times.values() if time > now), default=math.inf)
        return routes, [sender for sender, time in times.items() if time <= now], (later - now) / 1e9

    def spec_of(self, sender: str) -> ObjectSpec:
        """That of a sender. Raises KeyError if it has left its pool."""
        machine = self._incarnation.machine
        return self._spec.of_member(machine.facts(machine.records[sender])) if isinstance(machine, Pool) else self._spec

    def mail_of(self, sender: str) -> Mail | None:
        """Return the messages of a sender, as `mail_due` names it, without taking the lock."""
        return self._incarnation.machine.mails.get(sender)

    def has_member(self, origin: str) -> bool:
        """Whether the object is a pool, and has this member."""
        machine = self._incarnation.machine
        return isinstance(machine, Pool) and origin in machine.records

    def member_failures(self) -> list[Failure]:
        """Return the background jobs of a pool's members that are failing in this process."""
        machine = self._incarnation.machine
        records = machine.records.copy() if isinstance(machine, Pool) else {}
        failures = [failure for origin, record in records.items() for failure in local_failures(origin, record.name)]
        withheld = [record.name for record in records.values() if record.outcomes] if self.leads else []
        cause = "its stored calls could not be replayed here, so it refuses calls; `rayrdma ls` shows why"
        return failures + [Failure("restore", cause, os.getpid(), name) for name in withheld]

    def _trouble_of(self, sender: str, receiver: Receiver) -> str:
        return self._courier.trouble((sender, receiver)) if self._courier else ""

    @property
    def news(self) -> tuple[int, int, int]:
        """Something that is different after each slot, and whenever a process of the log comes or goes."""
        incarnation = self._incarnation
        return incarnation.replica.state.applied, incarnation.omega.leader, incarnation.omega.trusted()

    @property
    def left(self) -> bool:
        """Whether this replica has ended."""
        return self._left.is_set()

    @property
    def leads(self) -> bool:
        """Whether this replica leads now."""
        incarnation = self._incarnation
        return incarnation.running and incarnation.replica.leader is not None

    def _now(self) -> Incarnation | None:
        """Return the current incarnation, or None while the replica restarts. The caller must hold the turn.

        Raises:
            EnvironmentProblem: the actor was stopped, or this replica has left it.
        """
        if self._left.is_set():
            self._folder.check_available()
            raise EnvironmentProblem("this process has left the object; join it again")
        return self._incarnation if self._incarnation.running else None

    def ask(self, request: Open | Command | ReadCall) -> Any:
        """Execute a request here if that can be done at once.

        Returns:
            The response; None if the leader must be asked; AskAgain if the leader must be asked and the request may
            have been applied.
        """
        if isinstance(request, ReadCall):
            return self.look(request)
        self._incarnation.omega.wake()
        if not self.leads:
            return None
        answers: SimpleQueue[Any] = SimpleQueue()
        with self._turn:
            if (incarnation := self._now()) is None:
                return None
            try:
                incarnation.replica.ask(request, answers.put)
                self._tell_courier(incarnation)
            except BaseException as error:
                incarnation.fail(error)
                raise
        if incarnation.process.ready:  # somebody may wait for what this has changed
            self._step()
        try:  # memories here answer at once; of others the thread hears that steps the process
            answer = answers.get(timeout=0 if self._folder.segments.single_node else ASK_AGAIN)
        except Empty:
            return AskAgain()
        if incarnation.stored is None:
            return answer
        with self._turn:  # K1: only now the request's slot is among those that were applied
            applied = incarnation.replica.state.applied
        return answer if incarnation.stored.wait(applied) else AskAgain()

    def look(self, request: Command | ReadCall) -> bytes | None:
        """The answer by what is in the log now; None: this replica can not tell, or a command is not in it."""
        # Only the leader knows what is stored, and only the leader of a pool runs what nobody has rehearsed.
        if self.outdated or self._spec.storage is not None or self._spec.is_pool:
            return None
        with self._turn:
            if (incarnation := self._now()) is None:
                return None
            try:
                if isinstance(request, Command) and (answer := incarnation.answer(request)) is not None:
                    return answer
                if incarnation.fresh:
                    return incarnation.answer(request)
                task = Task(incarnation.process, incarnation.refresh(request), 0)
                if not self._folder.segments.single_node:
                    task.waiter = answered = Awaited()
                task.step()
            except BaseException as error:
                incarnation.fail(error)
                raise
        if self._folder.segments.single_node:
            until = time.monotonic() + ASK_AFTER
            while not task.done and incarnation.running and time.monotonic() < until:
                incarnation.process.look_now()
                self._step()
        else:  # the thread that steps the process hears from other machines
            answered.wait(ASK_AFTER)
        return task.value if task.done else None

    def operate(self, operation: str, *arguments: Any) -> Any:
        """Execute an operation of `Process` on a memory, and return its outcome.

        Raises:
            EnvironmentProblem: the memory does not respond, or the replica cannot restart.
        """
        answered, deadline = Awaited(), time.monotonic() + ANSWERED
        while True:
            with self._turn:
                if (incarnation := self._now()) is not None:
                    completion = getattr(incarnation.process, operation)(*arguments)
                    completion.waiter = answered
                    break
            if time.monotonic() > deadline:
                raise EnvironmentProblem(f"the replica in this process is restarting: {self._restart_cause()}")
            time.sleep(NAP)
        # Shared memory answers at once, or never.
        if not completion.done and (self._folder.segments.single_node or not answered.wait(ANSWERED)):
            raise EnvironmentProblem(f"memory {arguments[0]} has crashed: it does not answer")
        return completion.value

    def _restart_cause(self) -> str:
        error = self._incarnation.error
        return background_failures.failures(self._spec.origin).get(RESTART_JOB) or str(error or "its log has moved")

    @property
    def version(self) -> bytes:
        """The version of the class that this replica runs, as `ObjectMachine` has it."""
        return self._incarnation.machine.version

    @property
    def size(self) -> int:
        """The bytes of its state, as `ReplicaStatus` has them."""
        return self._incarnation.replica.state.sessions.size

    def snapshot(self) -> bytes | None:
        """Return the current state of this replica, or None while it restarts."""
        with self._turn:
            return None if (incarnation := self._now()) is None else incarnation.machine.snapshot()

    def status(self, members: str = "") -> ReplicaStatus:
        """What this replica knows of itself, and of these ``members`` of a pool: see `pool_status`."""
        incarnation = self._incarnation
        if incarnation.error is not None or (not incarnation.running and not self.left):
            cause = self._restart_cause()
            return ReplicaStatus(NO_PART, os.getpid(), False, 0, 0.0, tuple(self._leaders), cause, restarting=True)
        state, machine = incarnation.replica.state, incarnation.machine
        running, applied = "", state.applied
        if self._turn.acquire(timeout=LONG_METHOD):
            try:
                self._measure(state.sessions, machine, members)
            finally:
                self._turn.release()
        elif state.applied == applied > 0:  # else it is catching up
            running = running_method(self._thread)
        base, memories = state.sessions.memories.base, state.sessions.memories.memories  # none before its snapshot
        # It may not have seen the last snapshot yet, but there is one less than a ring ago (L7).
        covered = max(base, state.snapshots.covered(memories), applied - state.shape.ring) if memories else applied
        return ReplicaStatus(
            incarnation.replica_id.process,
            os.getpid(),
            self.leads,
            state.applied,
            max(0, applied - covered) / state.shape.ring,
            tuple(self._leaders),
            running or ("" if incarnation.stored is None else incarnation.stored.trouble) or self._trouble,
            state.sessions.size,
            min(state.shape.limit, room(state.sessions.size)),
            0 if incarnation.stored is None else incarnation.stored.unstored,
            mail_status(machine.mails, self._trouble_of),  # without the turn, which a method may keep for long
            pool_status(machine, members, self._trouble_of) if isinstance(machine, Pool) else None,
        )

    def _measure(self, sessions: Sessions, machine: ObjectMachine | Pool, member: str) -> None:
        now = time.monotonic()
        if isinstance(machine, Pool):  # which knows its size
            if member in machine.awake:
                machine.pack(machine.awake[member])
        elif now > self._measures and (sessions.size < MEASURED or not self.leads):
            with background_failures.attempt(
                self._spec.origin, "state measurement"
            ):  # fails if the state cannot be pickled
                sessions.measure()
            self._measures = time.monotonic() + 100 * (time.monotonic() - now)

    def leave(self) -> None:
        """End this replica, and wait until its thread has ended."""
        with self._turn:
            running = not self._left.is_set() and self._incarnation.running  # else its socket may be closed
            self._left.set()
            if running:
                self._incarnation.socket.ring()
        self._thread.join()
