"""The event loop that steps all protocol processes hosted in one OS process. It makes no Ray calls.

Each *round* runs one numbered *instance* (execution) of the protocol. A *memory* is a set of registers that processes
access remotely. On RDMA, a memory's *agent* is the server that hands out the keys for accessing it.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import traceback
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, cast

from rayrdma.actors.laboratory.devices import has_software_device
from rayrdma.actors.laboratory.hosted_process import HostedProcess, MemoryConnections
from rayrdma.actors.laboratory.partitions import LiveNetwork
from rayrdma.actors.laboratory.wiring import InstanceReport, Wiring
from rayrdma.actors.process.live_process import MIN_POLL_INTERVAL_S, CrashCountdown, LiveProcess, kill_this_process
from rayrdma.actors.process.omega import (
    HEARTBEAT_PERIOD_S,
    SHORT_SUSPICION_TIMEOUT_STEPS,
    SUSPICION_TIMEOUT_STEPS,
    Board,
    LiveOmega,
    MemoryBoard,
    MessageBoard,
)
from rayrdma.laboratory.faults.behaviour import CollusionPlan
from rayrdma.laboratory.faults.plan import After, Crash, Restart
from rayrdma.model.signatures import Identity, Verifier
from rayrdma.model.source_location import protocol_source_location
from rayrdma.transports.connection import PENDING
from rayrdma.transports.guard import admit
from rayrdma.transports.links import Outbox
from rayrdma.transports.shm import MAX_BATCH, ShmFan

if TYPE_CHECKING:
    from rayrdma.transports.verbs.connection import VerbsConnection

MAX_IDLE_SPINS = 2000  # idle iterations before the loop starts to sleep between steps
IDLE_SLEEP_S = 0.001
SOFTWARE_DEVICE_SLOWDOWN = 10
"""The heartbeat period's multiplier with a software RDMA device, which heartbeats would otherwise saturate."""
REMOTE_SLOWDOWN = 5
"""The multiplier for the heartbeat period and the loop's idle sleep if a memory is reached over TCP."""
AGENT_KEYS_TIMEOUT_S = 0.1
"""The longest wait, before a round, for the memories' agents to send RDMA keys. Missing keys are requested later."""


class ProcessLoop:
    """An event loop that runs some of the protocol processes of a run on one thread.

    Args:
        wiring: the configuration of the run.
        ids: the ids of the processes that this loop runs.
        address: this host's IP address, on which the processes listen if messages use TCP.
    """

    def __init__(self, wiring: Wiring, ids: Sequence[int], address: str) -> None:
        self._wiring, self._scenario = wiring, wiring.scenario
        self._regions = self._scenario.regions()
        faults = self._scenario.faults
        self._network = LiveNetwork(faults)
        self._hosted = {id: HostedProcess(id, wiring, address, self._network) for id in ids}
        self._round_lock = threading.Lock()
        self._thread = 0  # the id of the thread that runs the current round
        self._running = False
        self._ended_instance = self._settled = 0
        self._settling = threading.Condition()
        self._restarts = sorted(
            (fault for fault in faults if isinstance(fault, Restart) and fault.process in ids), key=attrgetter("at")
        )
        self._plan = CollusionPlan(self._scenario.byzantine(), str(self._scenario.seed))
        crashes = {
            fault.process: fault.at for fault in faults if isinstance(fault, Crash) and isinstance(fault.at, After)
        }
        self._crash_countdowns = {
            id: CrashCountdown(crashes.get(id), kill_this_process if len(ids) == 1 else self._stopper(id)) for id in ids
        }

    # Setup, before the first round

    def set_connections(self, id: int, connections: list[MemoryConnections]) -> None:
        """Set the connections of process ``id`` to the memories, and subject them to any planned partitions."""
        if self._network:
            connections = [each.with_partitions(self._network, id, memory) for memory, each in enumerate(connections)]
        self._hosted[id].connections = connections

    def listens(self) -> dict[str, Any]:
        """Return each local process's public signing key, message address and heartbeat address, by process id."""
        return {
            "keys": {id: hosted.signer.public for id, hosted in self._hosted.items()},
            "inboxes": {id: hosted.inbox.address for id, hosted in self._hosted.items()},
            "pulses": {
                id: hosted.heartbeat_inbox.address
                for id, hosted in self._hosted.items()
                if hosted.heartbeat_inbox is not None
            },
        }

    def connect_peers(
        self,
        inboxes: Mapping[int, str],
        pulses: Mapping[int, str],
        keys: Mapping[int, bytes],
        pids: Mapping[int, int],
    ) -> None:
        """Connect the local processes to all other processes and create their failure detectors.

        Call `set_connections` first.

        Args:
            inboxes: the address at which each process receives protocol messages.
            pulses: the address at which each process receives heartbeats. Unused if heartbeats are written to memories.
            keys: each process's public signing key.
            pids: the PID of each process that runs on this host.
        """
        if self._wiring.tcp:
            admit(inboxes)
        verifier = Verifier(dict(keys))
        for hosted in self._hosted.values():
            hosted.fans = self._fans(hosted)
            hosted.outbox = Outbox(hosted.id, inboxes, hosted.key)
            hosted.identity = Identity(hosted.signer, verifier)
            through_device = hosted.ports is not None and hosted.ports.pulse is not None
            remote = any(connection.answers is not None for connection in hosted.connections)
            pace = (
                SOFTWARE_DEVICE_SLOWDOWN
                if through_device and has_software_device()
                else REMOTE_SLOWDOWN
                if remote
                else 1
            )
            hosted.omega = LiveOmega(
                hosted.id,
                self._scenario.n,
                self._board(hosted, pulses),
                HEARTBEAT_PERIOD_S * pace,
                pids.get,
                partial(self._steps, hosted),
                timeout_steps=SHORT_SUSPICION_TIMEOUT_STEPS if remote else SUSPICION_TIMEOUT_STEPS,
            )

    def _steps(self, hosted: HostedProcess) -> int | None:
        """Return the number of steps that the process has taken in the current round, or None between rounds."""
        return hosted.current.steps if self._running and hosted.current is not None else None

    def beat(self) -> None:
        """Start the failure detectors and their heartbeats, unless the protocol does not elect a leader."""
        if not self._scenario.protocol.elects:
            return
        for hosted in self._hosted.values():
            assert hosted.omega is not None
            hosted.omega.start()

    def _board(self, hosted: HostedProcess, pulses: Mapping[int, str]) -> Board:
        connections = [connection.pulse for connection in hosted.connections if connection.pulse is not None]
        if connections:
            return MemoryBoard(hosted.id, connections)
        assert hosted.heartbeat_inbox is not None
        hosted.heartbeat_outbox = Outbox(hosted.id, pulses, hosted.key)
        return MessageBoard(hosted.id, self._scenario.n, hosted.heartbeat_inbox, hosted.heartbeat_outbox)

    def _fans(self, hosted: HostedProcess) -> dict[str, Any]:
        """Return the process's *fans* by region name. A fan writes a register on all memories in one call.

        Fans need all memories to use shm or all to use verbs, and a run without a shared-memory graph or partitions.
        Otherwise the result is empty.
        """
        if self._scenario.graph is not None or not hosted.connections or self._network:
            return {}
        if all(connection.protocol.transport == "verbs" for connection in hosted.connections):
            return self._device_fans(
                [cast("VerbsConnection", connection.protocol) for connection in hosted.connections]
            )
        segments = [connection.segment for connection in hosted.connections if connection.segment is not None]
        if len(segments) < len(hosted.connections) or len(segments) > MAX_BATCH:
            return {}
        return {region.name: ShmFan(segments, region, hosted.id, 0) for region in self._regions if not region.covers}

    def _device_fans(self, connections: Sequence[VerbsConnection]) -> dict[str, Any]:
        from rayrdma.transports.verbs.fan import VerbsFan

        return {region.name: VerbsFan(connections, region.name) for region in self._regions if not region.covers}

    # Rounds

    def run_round(self, instance: int, timeout: float, epoch_ns: int) -> list[InstanceReport]:
        """Run one protocol instance until the local processes finish or ``timeout`` seconds pass. Return their reports.

        ``epoch_ns`` is the round's start time on the ``perf_counter_ns`` clock. Times in the trace are relative to it.
        """
        # If this actor was paused, it may receive a later round's call while the earlier round is still running.
        with self._round_lock:
            self._thread = threading.get_ident()
            return self._run(instance, timeout, epoch_ns)

    def place(self) -> str:
        """Return the source location that the round's thread is executing, to diagnose protocol code that hangs."""
        lines = list(traceback.walk_stack(sys._current_frames()[self._thread]))
        return protocol_source_location(reversed(lines))

    def end_round(self, instance: int) -> None:
        """Stop round ``instance``, even if a local process (a Byzantine one, for example) would run forever."""
        self._ended_instance = max(self._ended_instance, instance)

    def settled(self, instance: int) -> None:
        """Block until every correct local process has decided or never will. They may keep running to help others."""
        with self._settling:
            self._settling.wait_for(lambda: self._settled >= instance)

    def _run(self, instance: int, timeout: float, epoch_ns: int) -> list[InstanceReport]:
        self._network.begin()
        if self._wiring.tcp:
            epoch_ns = time.perf_counter_ns()  # the coordinator's clock is meaningless on another host
        processes = []
        for hosted in self._hosted.values():
            if not hosted.stopped:
                hosted.current = self._create_process(hosted, instance, epoch_ns)
                processes.append(hosted.current)
        self._await_rdma_keys([process.id for process in processes])
        deadline = time.monotonic() + timeout
        refused = {process.id: self._hosted[process.id].refused for process in processes}
        queues = {
            port.completions.descriptor: port.completions
            for hosted in self._hosted.values()
            if hosted.ports is not None and (port := hosted.ports.protocol) is not None
        }
        remote = any(each.answers is not None for hosted in self._hosted.values() for each in hosted.connections)
        # A single process with remote memories can block instead of spinning: every response and message wakes it, and
        # spinning would take the CPU from a memory on this host.
        alone = processes[0] if remote and len(processes) == 1 and not queues else None
        # Limit the sleep, because neither the end of a partition nor a leader change wakes the loop.
        max_sleep = IDLE_SLEEP_S if self._network else IDLE_SLEEP_S * REMOTE_SLOWDOWN
        # A Byzantine process may run forever, so wait only for the correct ones. If there are none here, run until the
        # coordinator ends the round.
        awaited = [process for process in processes if process.instead is None] or processes
        for process in processes:
            process.begin(self._scenario.inputs[process.id])
        idle, self._running = 0, True
        while not all(process.finished for process in awaited):
            if self._settled < instance and all(process.settled for process in awaited):
                self._settle(instance)
            if alone is not None and not alone.ready and (rests := alone.idle_seconds) > IDLE_SLEEP_S / 2:
                alone.wait(min(rests, max_sleep), self._response_descriptors(processes))
                idle = 0
            # Spin briefly while a memory may respond within microseconds. Otherwise sleep until an event or a timer.
            may_sleep = idle > MAX_IDLE_SPINS or (
                idle and min(process.idle_seconds for process in processes) > IDLE_SLEEP_S / 2
            )
            while self._restarts and self._network.elapsed_s >= self._restarts[0].at:
                restart = self._restarts.pop(0)
                for process in processes:
                    if process.id == restart.process and not process.stopped:
                        process.crash_and_restart(restart, self._scenario.inputs[process.id])
            # Arm the RDMA completion queues before the last poll, so that a completion after it wakes the loop.
            if may_sleep:
                for queue in queues.values():
                    queue.arm()
            progressed = False
            for process in processes:
                if not process.finished:
                    progressed |= process.step()
            idle = 0 if progressed else idle + 1
            if idle and not remote:
                os.sched_yield()  # with fewer cores than processes, another process may have work to do
            if time.monotonic() > deadline or self._ended_instance >= instance:
                break
            if may_sleep and not progressed:
                for descriptor in (
                    processes[0].wait(IDLE_SLEEP_S, [*queues, *self._response_descriptors(processes)]) & queues.keys()
                ):
                    queues[descriptor].awake()
        self._running = False
        self._settle(instance)
        return [self.report(id, refused[id]) for id in refused]

    def _response_descriptors(self, processes: Iterable[LiveProcess]) -> list[int]:
        """Return the file descriptors of the TCP connections on which a process awaits a response.

        Other connections are left out: a late response is never read, so its descriptor would wake the loop forever.
        """
        return [
            descriptor
            for process in processes
            if not process.finished
            for memory in process.pending_memories
            if (descriptor := self._hosted[process.id].connections[memory].answers) is not None
        ]

    def _await_rdma_keys(self, ids: Iterable[int]) -> None:
        """Wait briefly until the verbs connections have this instance's RDMA keys.

        With the keys, a process can perform its permitted operations without contacting a memory's agent.
        """
        connections = [each.protocol for id in ids for each in self._hosted[id].connections]
        waiting = [connection for connection in connections if connection.transport == "verbs"]
        deadline = time.monotonic() + AGENT_KEYS_TIMEOUT_S
        while waiting := [one for one in waiting if one.lost is None and one.poll() is PENDING]:
            if time.monotonic() > deadline:
                return
            time.sleep(AGENT_KEYS_TIMEOUT_S / 1000)

    def _settle(self, instance: int) -> None:
        with self._settling:
            self._settled = instance
            self._settling.notify_all()

    def _create_process(self, hosted: HostedProcess, instance: int, epoch_ns: int) -> LiveProcess:
        scenario = self._scenario
        for part in (*(connection.protocol for connection in hosted.connections), *hosted.fans.values()):
            part.start(instance)
        assert hosted.omega is not None
        assert hosted.outbox is not None
        assert hosted.identity is not None
        process = LiveProcess(
            hosted.id,
            scenario.n,
            {region.name: region for region in self._regions},
            [connection.protocol for connection in hosted.connections],
            f"{scenario.seed}/{instance}",
            instance=instance,
            epoch_ns=epoch_ns,
            protocol=scenario.protocol,
            inbox=hosted.inbox,
            outbox=hosted.outbox,
            omega=hosted.omega,
            fans=hosted.fans,
            clockwork=self._crash_countdowns[hosted.id],
            identity=hosted.identity,
            trace=scenario.trace,
            graph=scenario.graph,
            pause=IDLE_SLEEP_S if scenario.protocol.clients else MIN_POLL_INTERVAL_S,
        )
        if hosted.behaviour is not None:
            process.instead, process.sends = hosted.behaviour(process, scenario.protocol, self._plan), None
        return process

    def report(self, id: int, refused_before: int = 0) -> InstanceReport:
        """Return the report of process ``id`` on the current or most recent round.

        ``refused_before`` is the number of its operations that RDMA devices had rejected before that round.
        """
        process, protocol = self._hosted[id].current, self._scenario.protocol
        assert process is not None
        return InstanceReport(
            process=process.id,
            decided=process.decided,
            value=process.decision,
            depth=process.decision_depth,
            seconds=process.elapsed() if process.decided else 0.0,
            order=process.decision_depth if self._wiring.tcp else (process.decided_ns - process.epoch_ns) / 1e9,
            stopped=process.stopped,
            waiting_for="" if process.finished else process.waiting_for(),
            trace=process.log,
            signatures=(process.signatures.made, process.signatures.verified),
            refusals=process.refusals,
            refused_by_devices=self._hosted[id].refused - refused_before,
            rounds_taken=process.rounds_taken,
            settled=process.settled if protocol.clients or not protocol.decides else process.decided,
            restarted=tuple(process.restarted),
            earlier=tuple(process.earlier),
        )

    # Crashes and shutdown

    def crash_after(self, id: int, after: After) -> None:
        """Make process ``id`` crash after the number of further operations that ``after`` gives."""
        clockwork = self._crash_countdowns[id]
        clockwork.crash_after, clockwork.counted = after, 0

    def stop(self, id: int) -> None:
        """Crash process ``id`` without killing the actor, which hosts others. Its steps and heartbeats stop."""
        self._stopper(id)()

    def _stopper(self, id: int) -> Any:
        def stop() -> None:
            hosted = self._hosted[id]
            hosted.stopped = True
            if hosted.current is not None:
                hosted.current.stopped = True
            if hosted.omega is not None:
                hosted.omega.stop()

        return stop

    def close(self) -> None:
        """Stop each process's failure detector, then close its connections, ports and message links."""
        for hosted in self._hosted.values():
            if hosted.omega is not None:
                hosted.omega.stop()
                if hosted.omega.thread.is_alive():
                    hosted.omega.thread.join(timeout=2)
            for connection in hosted.connections:
                connection.protocol.close()
                if connection.pulse is not None:
                    connection.pulse.close()
            for part in (hosted.ports, hosted.outbox, hosted.heartbeat_outbox, hosted.inbox, hosted.heartbeat_inbox):
                if part is not None:
                    part.close()
