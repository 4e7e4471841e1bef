"""Gives turns to the processes of a host that have an event, and sleeps while none has one (X3)."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Collection, Iterable, Mapping
from time import monotonic

from rayrdma.actors.host.agenda import HAS_ALARM, Agenda
from rayrdma.actors.host.connections import HostConnections
from rayrdma.actors.host.faults import HostFaults
from rayrdma.actors.host.hosted_process import HostedProcess
from rayrdma.actors.host.probe import ProbeRun
from rayrdma.actors.host.router import Router
from rayrdma.actors.reports import Progress
from rayrdma.model.shared_state import SharedState

FLUSH_INTERVAL_S = 0.002
"""How long outgoing messages and operations wait for those of further turns."""
MAX_IDLE_SPINS = 2000
"""How often an idle host polls an RDMA device before it sleeps between polls."""
POLL_INTERVAL_S = 0.001
"""The shortest sleep that ``poll`` offers. The host spins for a timer that is due in less than half of it."""
WAKE_UP_S = 0.00005
"""A host ends its sleep this long before a timer is due, which is about what waking up takes."""
MAX_SLEEP_S = 0.05
"""A broken TCP link reconnects only when it is polled."""


class Scheduler:
    """One round of one host. Other threads may read its attributes.

    Args:
        awaits_restarts_s: a process that has returned still counts as running if it restarts before this time.
        has_links: whether the run has `Links`.

    Attributes:
        turns: the number of turns that have started.
        current: the process that is taking its turn, or None.
        unfinished: the live, correct processes that have not finished.
        finishes: a process and True whenever one finishes, and False when a restart has undone that.
        activity: the sum of the processes' ``activity``, as of their latest turns.
        last_active_s: the time, by the clock of the faults, of the last turn in which a process did anything.
        timed: the live, correct processes that await a new timer, for which a round lingers.
        probe_run: the probe that the processes are to pass, if any. Any thread may replace it.
    """

    def __init__(
        self,
        processes: Mapping[int, HostedProcess],
        agenda: Agenda,
        router: Router,
        connections: HostConnections,
        faults: HostFaults,
        shared_state: SharedState,
        awaits_restarts_s: float,
        has_links: bool,
    ) -> None:
        self.processes = processes
        self.router = router
        self.turns = 0
        self.shared_state = shared_state
        self.current: int | None = None
        self.unfinished = {id for id, process in processes.items() if process.instead is None}
        self.finishes: list[tuple[int, bool]] = []
        self.activity = 0
        self._may_expect: set[int] = set()
        self.timed: set[int] = set()
        self._only_settled: set[int] = set()
        self.last_active_s = 0.0
        self.probe_run: ProbeRun | None = None
        self._running = self.unfinished.copy()
        self._alive = {*processes}
        self._awaits_restarts_s = awaits_restarts_s
        # With links, every event has a due time. On a busy node, a host that sleeps until then gets its core back at
        # once, whereas one that has yielded it waits for several time slices.
        self._prefers_sleep = has_links and HAS_ALARM
        self._agenda = agenda
        self._connections = connections
        self._faults = faults
        self._awaiting_memory: set[int] = set()
        self._awaiting_device: set[int] = set()
        self._releasing: set[int] = set()  # the processes that take no steps, but have an operation on a link
        self._idle_spins = 0
        router.mailboxes = {id: process.mailbox for id, process in processes.items()}
        router.unreceived = lambda: (each for id in router.mailboxes for each in processes[id].unreceived())
        agenda.restart(processes)

    def run(self, deadline: float, is_ended: Callable[[], bool], on_progress: Callable[[Progress], None]) -> None:
        """Run until no process, operation, send or fault is left, or the round is ended or times out."""
        on_progress(progress := self._progress())
        while self._has_work():
            due = self._collect_events()
            self._give_turns(due, deadline)
            self.flush()
            if due and not (self._agenda.ready or self._prefers_sleep):
                os.sched_yield()  # ZeroMQ's thread may need this core to send
            self._account(due)  # only now, so that counting delays no message
            if progress != self._progress():
                on_progress(progress := self._progress())
            if is_ended() or monotonic() > deadline:
                return
            if due:
                self._idle_spins = 0
            if self._has_work():
                self._wait(deadline)
                if monotonic() > deadline:  # a host that wakes up late must not run beyond a duration
                    return

    @property
    def step(self) -> int | None:
        """A number for the step that is being executed, or None. A turn that has many messages takes many steps."""
        current = self.current
        return None if current is None else hash((self.turns, self.processes[current].steps))

    @property
    def is_expecting(self) -> bool:
        """Whether a timer, the end of a pause or a message that is held back is ahead."""
        return self.router.is_holding or any(self.processes[id].is_expecting for id in self._may_expect.copy())

    def _progress(self) -> Progress:
        if self._running:
            return Progress(False, not self.unfinished, has_only_settled=bool(self._only_settled))
        waiting = (self.processes[id] for id in self._awaiting_memory if self.processes[id].instead is None)
        return Progress(True, not self.unfinished, frozenset().union(*(each.pending_memories for each in waiting)))

    def _account(self, due: Collection[int]) -> None:
        now_s = self._faults.timetable.elapsed_s
        for id in filter(self.processes.__contains__, due):
            process = self.processes[id]
            process.record_spending()
            acts, reads = process.take_activity()
            self.activity += acts
            if acts or reads:
                self.last_active_s = now_s
            (self._may_expect.add if process.may_expect else self._may_expect.discard)(id)
        if (probe_run := self.probe_run) is not None:
            probe_run.examine(due, self._agenda.ready)

    def _has_work(self) -> bool:
        if self.router.mailboxes or self._awaiting_memory or self._releasing or self.router.channel.unsent:
            return True
        # A planned fault also strikes a process that has returned, for as long as the others keep the round going.
        return bool(self._alive) and self._faults.timetable.is_pending()

    def flush(self) -> None:
        """Send the queued operations and messages."""
        self._connections.exchange()
        self.router.flush()

    def _collect_events(self) -> dict[int, None]:
        now = monotonic()
        self.router.collect(now)
        self._connections.exchange()
        self._poll_devices()
        return self._agenda.take(now)

    def _poll_devices(self) -> None:
        for id in self._awaiting_device:
            if self.processes[id].poll_device():
                self._agenda.wake(id)

    def _give_turns(self, due: Iterable[int], deadline: float) -> None:
        flush_at = monotonic() + FLUSH_INTERVAL_S
        for id in due:
            if id in self.processes:  # otherwise it has crashed before this round
                self._give_turn(id, self.processes[id])
            if (now := monotonic()) > flush_at:
                if now > deadline:
                    return
                self.flush()
                flush_at = monotonic() + FLUSH_INTERVAL_S

    def _give_turn(self, id: int, process: HostedProcess) -> None:
        self._awaiting_device.discard(id)
        if id in self._faults.crashed:
            process.crash()
            self._release_operations(id, process)
        elif id in self._faults.paused:  # the end of the pause wakes it
            self._release_operations(id, process)
            if not process.is_down:
                process.set_paused(True)
            return None
        elif self.router.channel.holds_back(id) and not self._faults.is_down(id):
            return self._agenda.wake_at(id, monotonic() + POLL_INTERVAL_S)
        else:
            self.turns += 1
            self.current = id
            try:
                self._run_protocol(id, process)
            finally:
                self.current = None
            if self.shared_state.is_sampling:
                self.shared_state.sample()
        self._record_state(id, process)

    def _release_operations(self, id: int, process: HostedProcess) -> None:
        """Let the operations of a process take effect although it takes no step, because they have already left it."""
        is_in_flight = self._connections.release(id, process.pending_memories)
        # Any other process keeps its host at work by itself.
        (self._releasing.add if is_in_flight and process.stopped else self._releasing.discard)(id)

    def _run_protocol(self, id: int, process: HostedProcess) -> None:
        process.set_paused(False)
        restarts = self._faults.due_restarts.get(id)
        if restarts and process.has_begun and not process.is_down:
            process.crash_and_restart(self._faults.take_restart(id).writes)
        has_downtimes = id in self._faults.downtimes
        if has_downtimes and self._follow_downtimes(id, process):
            return self._release_operations(id, process)
        if process.take_turn() or restarts:
            self._agenda.wake(id)
        if process.stopped:  # it has crashed at one of this turn's operations
            self._release_operations(id, process)
        elif (restarts is not None or has_downtimes) and process.has_returned and self._faults.will_restart(id):
            process.discard_messages()

    def _follow_downtimes(self, id: int, process: HostedProcess) -> bool:
        """Apply the starts and ends of a process's downtimes that have passed, and return whether it is down."""
        downtimes, now_s = self._faults.downtimes[id], self._faults.timetable.elapsed_s
        while downtimes and downtimes[0].at <= now_s and not process.stopped:
            if not (process.has_begun or process.is_down) and downtimes[0].at > self._faults.round_began_s:
                process.take_turn()  # only a process that is down from the start joins late, however late its host is
                continue
            if not process.is_down:
                self._faults.confirm_downtime(downtimes[0])
                process.go_down()
            # Once the downtime is over, the mailbox may hold messages for the next incarnation.
            is_over = downtimes[0].until <= now_s
            process.lose_messages(also_unhandled=not is_over)
            if not is_over:
                return True
            del downtimes[0]
            process.come_up()
        return False

    def _record_state(self, id: int, process: HostedProcess) -> None:
        """Record what a process waits for after its turn."""
        is_running = not process.has_exited
        if is_running and (due := process.next_timer) < math.inf:
            self._agenda.wake_at(id, due)
        if process.stopped:
            self._alive.discard(id)
        if not is_running and (process.stopped or not self._faults.will_restart(id)):
            self.router.mailboxes.pop(id, None)
        if process.instead is None:
            # A restart can put a process back into both sets.
            is_running = is_running or (not process.stopped and self._faults.will_restart(id, self._awaits_restarts_s))
            (self._running.add if is_running else self._running.discard)(id)
            if process.stopped:
                self.unfinished.discard(id)
            elif (has_finished := process.has_finished) == (id in self.unfinished):
                self.finishes.append((id, has_finished))
                (self.unfinished.discard if has_finished else self.unfinished.add)(id)
            if process.timers is not None:
                (self._only_settled.add if process.is_only_settled else self._only_settled.discard)(id)
                (self.timed.add if process.awaits_new_timer else self.timed.discard)(id)
        if process.stopped or not process.pending_memories:
            self._awaiting_memory.discard(id)
        else:
            self._awaiting_memory.add(id)
            if id in self._connections.ports and not process.is_down:
                self._awaiting_device.add(id)

    def _wait(self, deadline: float) -> None:
        """Return when a process may have an event."""
        if self._agenda.ready or self.router.channel.has_early_parcels:
            return None
        due = min(deadline, self._agenda.next_timer, self.router.next_release)
        seconds = due - monotonic()
        descriptors = [link.descriptor for link in self._connections.links if link.is_waiting]
        must_poll = bool(self._awaiting_device)
        self._idle_spins += 1
        if self._prefers_sleep and seconds <= WAKE_UP_S:
            return None
        is_imminent = seconds < POLL_INTERVAL_S / 2 and not self._prefers_sleep
        if is_imminent or (must_poll and self._idle_spins < MAX_IDLE_SPINS):
            return os.sched_yield()  # with fewer cores than hosts, another one may have work to do
        # Nothing signals that a full link has space again.
        longest = POLL_INTERVAL_S if must_poll or self.router.channel.unsent else MAX_SLEEP_S
        if seconds < longest + POLL_INTERVAL_S:
            if (alarm := self._agenda.set_alarm(due - WAKE_UP_S)) is not None:
                descriptors.append(alarm)
            else:
                seconds -= POLL_INTERVAL_S / 2  # `poll` rounds up, and a timer should not be late
        self._sleep(min(seconds, longest), descriptors)

    def _sleep(self, seconds: float, descriptors: list[int]) -> None:
        queues = [self._connections.ports[id].completions for id in self._awaiting_device]
        for queue in queues:
            queue.arm()
            descriptors.append(queue.descriptor)
        self._poll_devices()  # a queue does not signal a completion from before it was armed
        if self._agenda.ready:
            return
        readable = self.router.channel.inbox.wait(seconds, [self._agenda.descriptor, *descriptors])
        if self._agenda.descriptor in readable:
            self._agenda.acknowledge()
        for queue in queues:
            if queue.descriptor in readable:
                queue.awake()
