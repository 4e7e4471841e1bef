"""The protocol processes of one host, from the set-up of their links to their last round.

Each *round* runs one numbered *instance* (execution) of the protocol.
"""

from __future__ import annotations

import sys
import threading
import time
import traceback
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from rayrdma.actors.devices import has_software_device
from rayrdma.actors.host.agenda import Agenda
from rayrdma.actors.host.channel import HostChannel
from rayrdma.actors.host.connections import HostConnections
from rayrdma.actors.host.detector import HEARTBEAT_PERIOD_S, HostBoard, HostDetector, OmegaView
from rayrdma.actors.host.faults import HostFaults
from rayrdma.actors.host.freezing import freeze_until
from rayrdma.actors.host.hosted_process import HostedProcess
from rayrdma.actors.host.link_router import LinkRouter
from rayrdma.actors.host.network import LiveNetwork
from rayrdma.actors.host.probe import ProbeRun, RestProbe
from rayrdma.actors.host.router import Router
from rayrdma.actors.host.scheduler import Scheduler
from rayrdma.actors.ledger import Ledger
from rayrdma.actors.reports import HostReport, HostStatus, InstanceReport, Known, Progress
from rayrdma.actors.tracing.event_log import Recorder, keeps_log
from rayrdma.actors.tracing.notebook import Notebook
from rayrdma.actors.wiring import BEATS, MESSAGES, ActorTrace, Peer, Wiring, has_common_start
from rayrdma.laboratory.checks.observation import Holdup
from rayrdma.laboratory.faults.behaviour import CollusionPlan
from rayrdma.laboratory.faults.plan import After
from rayrdma.laboratory.used_files import used_files, watching_files
from rayrdma.model.boundary import Boundary, ByzantineBoundary
from rayrdma.model.shared_state import shared_state_of
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.model.source_location import protocol_source_location
from rayrdma.system.process.live_process import MIN_POLL_INTERVAL_S, SECONDS_PER_MS
from rayrdma.transports.guard import admit
from rayrdma.transports.links import Inbox, Outbox, await_links
from rayrdma.transports.sockets import new_key

SOFTWARE_DEVICE_SLOWDOWN = 10
"""The heartbeat period's multiplier with a software RDMA device, whose operations need the CPU too."""
REMOTE_SLOWDOWN = 5
"""The heartbeat period's multiplier if the hosts are on several nodes."""
RAY_SLOWDOWN = 10
"""The heartbeat period's multiplier if any link of the run uses Ray's calls, which cost far more CPU time."""
CLOSE_TIMEOUT_S = 1.0


class PreparedRound(NamedTuple):
    """The parts of a round that take time to create."""

    instance: int
    router: Router
    processes: dict[int, HostedProcess]


class ProcessGroup:
    """Some of a run's processes, which take turns on one thread.

    To set it up, add the memories to `connections`, and call `connect_peers`, `await_peers` and `beat`.

    Args:
        wiring: the configuration of the run.
        ids: the ids of the processes, in ascending order.
        address: this node's IP address, on which the host listens if messages use TCP.
    """

    def __init__(self, wiring: Wiring, ids: Sequence[int], address: str) -> None:
        self._wiring = wiring
        self._scenario = scenario = wiring.scenario
        self._ids = ids
        self._resources = ExitStack()
        self._network = LiveNetwork(scenario.faults, scenario.links)
        self._agenda = self._resources.enter_context(closing(Agenda()))
        # A host holds the operations that are on their links, which a signal would stop too.
        gets_signals = wiring.gets_signals(ids) and scenario.links is None
        self._has_common_start = has_common_start(scenario)
        self._faults = HostFaults(scenario.faults, ids, gets_signals, self._agenda, self._on_crash, self._on_pause)
        counter = wiring.effect_counter_path if wiring.is_traced else None
        self.connections = HostConnections(scenario, ids, self._network, self._agenda, counter)
        self._recorder: Recorder | None = None
        self._notebook = Notebook(len(ids) / scenario.n)
        self._prepared: PreparedRound | None = None
        self._has_run_its_duration = False
        self._resources.callback(self.connections.close)
        self._key = new_key()
        self._beats_over_ray = False
        self._inboxes: dict[str, Inbox] = {}
        self._outboxes: dict[str, Outbox] = {}
        for purpose in wiring.purposes:
            inbox = self._create_inbox(purpose, wiring.inbox_endpoint(ids[0], purpose, address))
            self._inboxes[purpose] = self._resources.enter_context(closing(inbox))
        self._signers = {id: Signer(id) for id in ids}
        self._views = {id: OmegaView(self._count_alive) for id in ids}
        self._behaviours = scenario.byzantine()
        self._boundary = Boundary(scenario.protocol.messages)
        self._plan = CollusionPlan(self._behaviours, str(scenario.seed))
        self._regions = {region.name: region for region in self.connections.layout.declared}
        self._detector: HostDetector | None = None
        self._scheduler: Scheduler | None = None
        self._busy = threading.Lock()  # held while a thread uses the sockets
        self._thread = 0  # the id of the thread that runs the current round
        self._instance = self._ended_instance = self._left_instance = 0
        self._progress = 0, Progress()  # with its instance
        self._progressing = threading.Condition()
        self._limit_s = 0.0  # the end of the current round's duration, or else its timeout, by the clock of the faults
        self._known_alive = scenario.n
        self._origin_ns = 0  # the round's start by the wall clock, if the hosts are on several nodes
        self._seen_step: int | None = None

    # Set-up

    def _create_inbox(self, purpose: str, endpoint: str) -> Inbox:
        return Inbox(endpoint, self._key)

    def _create_outbox(self, purpose: str, addresses: Mapping[int, str]) -> Outbox:
        return Outbox(self._ids[0], addresses, self._key, may_lose=purpose == BEATS)

    def as_peer(self) -> Peer:
        """Return what the other hosts need to know about this one."""
        addresses = {purpose: inbox.address for purpose, inbox in self._inboxes.items()}
        return Peer(self._ids, addresses, {id: signer.public for id, signer in self._signers.items()})

    def connect_peers(self, peers: Sequence[Peer], pids: Mapping[int, int]) -> None:
        """Open the links to the other hosts, which may start later, and create the failure detector.

        Args:
            peers: all hosts, including this one.
            pids: the PID of each host in this PID namespace, by its position in ``peers``.
        """
        host = self._ids[0]
        if self._wiring.tcp:
            admit({peer.id: peer.addresses[MESSAGES] for peer in peers})
        for purpose in self._inboxes:
            addresses = {peer.id: peer.addresses[purpose] for peer in peers if peer.id != host}
            outbox = self._create_outbox(purpose, addresses)
            self._outboxes[purpose] = self._resources.enter_context(closing(outbox))
        self._channel = HostChannel(self._inboxes[MESSAGES], self._outboxes[MESSAGES])
        self._host_of = {process: peer.id for peer in peers for process in peer.members}
        self._verifier = Verifier({process: key for peer in peers for process, key in peer.keys.items()})
        self._fans: dict[str, Any] = self.connections.fans()
        if BEATS in self._inboxes:
            self._detector = self._create_detector(peers, pids)

    def _create_detector(self, peers: Sequence[Peer], pids: Mapping[int, int]) -> HostDetector:
        own = [peer.id for peer in peers].index(self._ids[0])
        hosts = [peer.members for peer in peers]
        board = HostBoard(hosts, own, self._faults.running, self._inboxes[BEATS], self._outboxes[BEATS])
        period = HEARTBEAT_PERIOD_S
        if self._beats_over_ray:
            period *= RAY_SLOWDOWN
        elif self.connections.ports and has_software_device():
            period *= SOFTWARE_DEVICE_SLOWDOWN
        elif self._wiring.tcp:
            period *= REMOTE_SLOWDOWN
        return HostDetector(board, period, pids, self._current_step, self._network, self._views, self._agenda.notify)

    def await_peers(self) -> None:
        """Wait until every other host's links to this one are up (X5)."""
        for purpose, inbox in self._inboxes.items():
            await_links(inbox, self._outboxes[purpose])

    def beat(self) -> None:
        """Start the failure detector, if the protocol has one."""
        if self._detector is not None:
            self._detector.thread.start()
            self._resources.callback(self._detector.thread.join)
            self._resources.callback(self._detector.stop)

    # Rounds

    def prepare_round(self, instance: int) -> None:
        """Create the processes of a round in advance, so that this takes none of its time."""
        with self._busy, self._guarded():
            if instance > self._instance:  # the coordinator may have stopped waiting for this call
                self._prepared = self._create_round(instance)

    def run_round(self, instance: int, timeout: float, epoch_ns: int, gone: Collection[int] = ()) -> HostReport:
        """Run one instance until the local processes return, `end_round` is called, or its time is up.

        Args:
            timeout: the seconds after which a round without a duration is stopped.
            epoch_ns: the round's start on this node's ``perf_counter_ns`` clock. All its times are relative to it.
            gone: the hosts that take no part in this round.
        """
        # If this host was paused, it may receive a later round's call while the earlier round is still running.
        with self._busy:
            try:
                epoch_ns = min(epoch_ns, time.perf_counter_ns())  # the clocks of two nodes drift apart
                duration = self._scenario.duration
                deadline = (
                    time.monotonic() + timeout if duration is None else epoch_ns / 1e9 + duration * SECONDS_PER_MS
                )
                with self._guarded():
                    scheduler = self._begin_round(instance, deadline, epoch_ns, gone)
                    self._on_pause()  # the pause may have begun before the round
                    scheduler.run(deadline, lambda: self._ended_instance >= instance, partial(self._announce, instance))
                    self._has_run_its_duration = duration is not None and time.monotonic() >= deadline
            finally:
                self._leave(instance)
            return self.report_round()

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        """Watch the files and the shared variables that protocol code uses in the block."""
        watching = watching_files(is_actor=True) if self._scenario.watches_files else nullcontext()
        with watching, shared_state_of(self._scenario.protocol).guard():
            yield

    def _create_round(self, instance: int) -> PreparedRound:
        self._channel.start(instance, ())
        self._network.reset_links(f"{self._scenario.seed}/{instance}")
        self.connections.start(instance)
        for fan in self._fans.values():
            fan.start(instance)
        protocol = self._scenario.protocol
        if self._wiring.is_traced:
            self._recorder = Recorder(protocol, self._wiring.trace_limit)
        self._notebook = Notebook(len(self._ids) / self._scenario.n)
        kind = Router if self._scenario.links is None else LinkRouter
        router = kind(self._ids[0], self._host_of, protocol, self._channel, self._network, self._agenda, self._faults)
        alive = [id for id in self._ids if not self._faults.is_gone(id)]
        self._refused_before = {id: self.connections.refused(id) for id in alive}
        now_ns = time.perf_counter_ns()
        return PreparedRound(instance, router, {id: self._create_process(id, instance, now_ns, router) for id in alive})

    def _begin_round(self, instance: int, deadline: float, epoch_ns: int, gone: Collection[int]) -> Scheduler:
        self._thread = threading.get_ident()
        self._has_run_its_duration = False
        began = epoch_ns / 1e9
        self._faults.timetable.begin(began if self._has_common_start else None)
        self._network.begin(began if self._has_common_start else None)
        self._faults.begin_round(began)
        self._limit_s = self._faults.timetable.elapsed_s + deadline - time.monotonic()
        if self._wiring.tcp:
            self._origin_ns = time.time_ns() - (time.perf_counter_ns() - epoch_ns)
        prepared, self._prepared = self._prepared, None
        if prepared is None or prepared.instance != instance:
            prepared = self._create_round(instance)
        _, router, processes = prepared
        self._channel.gone = gone
        self._network.round_began = began
        if self._network.model is not None:
            self._network.model.plan(self._scenario.faults, 1 / SECONDS_PER_MS, self._faults.round_began_s)
        for process in processes.values():
            process.start_clock(epoch_ns)
        # An earlier round leaves a restart that is not due yet to a later one, unless it has a duration to fill.
        awaits_restarts = instance >= self._scenario.rounds or self._scenario.duration is not None
        self._scheduler = Scheduler(
            processes,
            self._agenda,
            router,
            self.connections,
            self._faults,
            shared_state_of(self._scenario.protocol),
            self._limit_s if awaits_restarts else 0.0,
            has_links=self._scenario.links is not None,
        )
        self._instance = instance
        return self._scheduler

    def _create_process(self, id: int, instance: int, epoch_ns: int, router: Router) -> HostedProcess:
        scenario = self._scenario
        ledger = Ledger(id, scenario.graph, may_decide=id not in self._behaviours)
        process = HostedProcess(
            id,
            scenario.n,
            self._regions,
            self.connections.of[id],
            f"{scenario.seed}/{instance}",
            value=scenario.inputs[id],
            mailbox=router.create_mailbox(id, ledger),
            instance=instance,
            epoch_ns=epoch_ns,
            protocol=scenario.protocol,
            omega=self._views[id],
            fans=self._fans,
            clockwork=self._faults.countdowns[id],
            identity=Identity(self._signers[id], self._verifier),
            recorder=self._recorder,
            notebook=self._notebook,
            duration=scenario.duration,
            graph=scenario.graph,
            pause=getattr(scenario.protocol, "poll_interval_s", MIN_POLL_INTERVAL_S),
            keeps_log=keeps_log(scenario.protocol),
        )
        if id in self._behaviours:
            process.instead = self._behaviours[id](process, scenario.protocol, self._plan)
        process.boundary = ByzantineBoundary(scenario.protocol.messages) if id in self._behaviours else self._boundary
        return process

    def report(self, id: int) -> InstanceReport:
        """Return the report of a process on the current or most recent round."""
        assert self._scheduler is not None
        refused = self.connections.refused(id) - self._refused_before[id]
        report = self._scheduler.processes[id].report(id, self._origin_ns, refused)
        if id == self._scheduler.current:
            return replace(report, waiting_for=f"its own code to return ({self._place()})", holdup=Holdup.OWN_CODE)
        if id in self._faults.paused and not report.has_returned:
            return replace(report, waiting_for="the end of its pause", holdup=None)
        if self._scheduler.processes[id].is_down and not report.has_returned:
            return replace(report, waiting_for="the end of its downtime", holdup=None)
        return report

    def report_round(self) -> HostReport:
        """Return the outcome of the most recent round. Another thread may call this if a turn does not end."""
        assert self._scheduler is not None
        crashed = self._faults.crashed.copy()
        for id in crashed:  # the thread of the faults may not have stopped the process yet
            self._on_crash(id)
        processes = [self.report(id) for id in self._scheduler.processes]
        applied = self._faults.take_applied()
        files = used_files() if self._scenario.watches_files else {}
        sent, uses = dict(self._channel.sent), self._scheduler.shared_state.file_uses.copy()
        return HostReport(
            processes,
            crashed,
            applied,
            self._scheduler.last_active_s,
            sent,
            files,
            uses,
            samples=self._notebook.samples,
            notes=self._notebook.notes,
            has_run_its_duration=self._has_run_its_duration,
        )

    def traced(self) -> ActorTrace:
        """Return what a traced round has recorded besides the processes' own events."""
        assert self._recorder is not None
        effects = self.connections.effects
        return ActorTrace(() if effects is None else effects.entries(), self._recorder.used)

    def end_round(self, instance: int) -> None:
        """Stop a round, even if a local process, such as a Byzantine one, would run forever."""
        self._ended_instance = max(self._ended_instance, instance)
        self._agenda.notify()

    def await_progress(self, instance: int, known: Progress) -> Progress | None:
        """Block until the progress of a round differs from ``known``. Return None once the host has left the round."""
        with self._progressing:
            while self._left_instance < instance:
                if self._progress[0] == instance and self._progress[1] != known:
                    return self._progress[1]
                self._progressing.wait()
        return None

    def _announce(self, instance: int, progress: Progress) -> None:
        with self._progressing:
            self._progress = instance, progress
            self._progressing.notify_all()

    def _leave(self, instance: int) -> None:
        with self._progressing:
            self._left_instance = instance
            self._progressing.notify_all()

    def status(
        self,
        instance: int,
        gone: Collection[int],
        alive: int,
        probe: RestProbe | None = None,
        known: Known = Known(),  # noqa: B008
    ) -> HostStatus | None:
        """Return the state of the latest round, or None before the first. Call this on another thread than the round's.

        Args:
            gone: the hosts that have left round ``instance``.
            alive: the number of processes that are not known to have crashed.
            probe: the probe that the processes are to pass from now on.
            known: what the caller has already learnt in that round.
        """
        latest = self._instance  # read first, so that the scheduler is never older
        if (scheduler := self._scheduler) is None:
            return None
        self._known_alive = alive
        if latest == instance:
            self._channel.gone = {*self._channel.gone, *gone}
            self._set_probe(scheduler, probe)
        # Read the probe before the counts, which must include all that happened until it was passed.
        passed = run.probe.number if (run := scheduler.probe_run) is not None and run.is_passed else 0
        crashed = len(self._faults.crash_order)
        earlier, self._seen_step = self._seen_step, scheduler.step
        return HostStatus(
            instance=latest,
            unfinished=len(scheduler.unfinished),
            crashed=crashed,
            new_finishes=scheduler.finishes[known.finishes :] if latest == instance else (),
            new_crashes=self._faults.crash_order[known.crashes : crashed],
            step=self._seen_step,
            current=scheduler.current,
            place=self._place() if earlier is not None and earlier == self._seen_step else "",
            activity=scheduler.activity,
            is_expecting=scheduler.is_expecting,
            expects_fault=crashed < len(self._ids) and self._faults.timetable.is_pending(self._limit_s),
            trusted=None if self._detector is None else self._detector.fingerprint,
            passed_probe=passed,
            sent=dict(self._channel.sent),
            received=dict(self._channel.received),
            empty_polls=self._channel.empty_polls,
            unanswered=self.connections.unanswered(),
            awaits_timer=bool(scheduler.timed),
        )

    def _set_probe(self, scheduler: Scheduler, probe: RestProbe | None) -> None:
        if probe is None:
            scheduler.probe_run = None
        elif scheduler.probe_run is None or scheduler.probe_run.probe != probe:
            scheduler.probe_run = ProbeRun(probe, scheduler.processes)
            self._agenda.notify()

    def _place(self) -> str:
        """Return the source location that the round's thread is executing."""
        if (top := sys._current_frames().get(self._thread)) is None:
            return ""
        # Some instructions, such as the jump at the end of a loop, have no line.
        lines = [(frame, line or frame.f_code.co_firstlineno) for frame, line in traceback.walk_stack(top)]
        return protocol_source_location(reversed(lines))

    def _current_step(self) -> int | None:
        scheduler = self._scheduler
        return None if scheduler is None else scheduler.step

    def _count_alive(self) -> int:
        return self._known_alive if self._detector is None else self._detector.up.count

    # Faults and shutdown

    def crash_after(self, id: int, after: After) -> None:
        """Make a process crash after the number of further operations that ``after`` gives."""
        countdown = self._faults.countdowns[id]
        countdown.crash_after = after
        countdown.counted = 0

    def _on_crash(self, id: int) -> None:
        if (scheduler := self._scheduler) is not None and id in scheduler.processes:
            scheduler.processes[id].crash()

    def _on_pause(self) -> None:
        """Stop this OS process if it gets signals, and its process is paused while a round waits for it.

        A stopped host cannot report, so the stop ends at the round's timeout, and never delays a round that is over.
        """
        if (scheduler := self._scheduler) is None or self._left_instance >= self._instance:
            return
        id = self._ids[0]
        seconds = min(self._faults.seconds_to_freeze(id), self._limit_s - self._faults.timetable.elapsed_s)
        if seconds > 0 and id in scheduler.unfinished:
            freeze_until(time.monotonic() + seconds)

    def close(self) -> None:
        """End any round, and release the host's resources."""
        self._faults.timetable.close()
        self.end_round(sys.maxsize)
        # Protocol code may hang, and a socket must not be closed while another thread uses it.
        if self._busy.acquire(timeout=CLOSE_TIMEOUT_S):
            self._resources.close()
