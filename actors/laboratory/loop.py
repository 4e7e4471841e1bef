"""The processes that share a process of the operating system, and the one loop that steps them. Without Ray."""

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

from rayrdma.actors.laboratory.devices import device_soft
from rayrdma.actors.laboratory.hosted_process import HostedProcess, MemoryConnections
from rayrdma.actors.laboratory.partitions import LiveNetwork
from rayrdma.actors.laboratory.wiring import InstanceReport, Wiring
from rayrdma.actors.process.live_process import SHORTEST_PAUSE, Clockwork, LiveProcess, kill_this_process
from rayrdma.actors.process.omega import LITTLE_PATIENCE, PATIENCE, PERIOD, Board, LiveOmega, MemoryBoard, MessageBoard
from rayrdma.faults.behaviour import Plan
from rayrdma.faults.plan import After, Crash, Restart
from rayrdma.model.place import place
from rayrdma.model.signatures import Identity, Verifier
from rayrdma.transports.connection import PENDING
from rayrdma.transports.guard import admit
from rayrdma.transports.links import Outbox
from rayrdma.transports.shm import MAX_BATCH, ShmFan

if TYPE_CHECKING:
    from rayrdma.transports.verbs.connection import VerbsConnection

SPIN = 2000  # steps without an event before the loop sleeps between steps
NAP = 0.001
SOFT_PACE, FAR_PACE = 10, 5
"""So many times as long are the periods of heartbeats through a software device, which would be busy with nothing else,
and between machines; there naps are as much longer, too."""
AGENTS_SECONDS = 0.1
"""So long a round waits, before it begins, for agents of memories to tell keys. They are asked again when needed."""


class Loop:
    """The processes ``ids`` of a run.

    Args:
        address: of this host, for what they receive over TCP.
    """

    def __init__(self, wiring: Wiring, ids: Sequence[int], address: str) -> None:
        self._wiring, self._scenario = wiring, wiring.scenario
        self._regions = self._scenario.regions()
        faults = self._scenario.faults
        self._network = LiveNetwork(faults)
        self._seats = {id: HostedProcess(id, wiring, address, self._network) for id in ids}
        self._turn = threading.Lock()
        self._thread = 0  # that runs the round
        self._running = False
        self._over = self._settled = 0
        self._settling = threading.Condition()
        self._restarts = sorted(
            (fault for fault in faults if isinstance(fault, Restart) and fault.process in ids), key=attrgetter("at")
        )
        self._plan = Plan(self._scenario.byzantine(), str(self._scenario.seed))
        crashes = {
            fault.process: fault.at for fault in faults if isinstance(fault, Crash) and isinstance(fault.at, After)
        }
        self._clockworks = {
            id: Clockwork(crashes.get(id), kill_this_process if len(ids) == 1 else self._stopper(id)) for id in ids
        }

    # Before the first round

    def dialled(self, id: int, dialled: list[MemoryConnections]) -> None:
        """Give a process its connections to the memories."""
        if self._network:
            dialled = [each.through(self._network, id, memory) for memory, each in enumerate(dialled)]
        self._seats[id].dialled = dialled

    def listens(self) -> dict[str, Any]:
        """Where its processes receive, and the keys that they sign with."""
        return {
            "keys": {id: seat.signer.public for id, seat in self._seats.items()},
            "inboxes": {id: seat.inbox.address for id, seat in self._seats.items()},
            "pulses": {id: seat.pulse.address for id, seat in self._seats.items() if seat.pulse is not None},
        }

    def meet(
        self,
        inboxes: Mapping[int, str],
        pulses: Mapping[int, str],
        keys: Mapping[int, bytes],
        pids: Mapping[int, int],
    ) -> None:
        """Let the processes, whose memories are dialled, know each other.

        ``pids`` are the operating system's numbers of those on this host.
        """
        if self._wiring.tcp:
            admit(inboxes)
        verifier = Verifier(dict(keys))
        for seat in self._seats.values():
            seat.fans = self._fans(seat)
            seat.outbox = Outbox(seat.id, inboxes, seat.key)
            seat.identity = Identity(seat.signer, verifier)
            through_device = seat.ports is not None and seat.ports.pulse is not None
            far = any(dialled.answers is not None for dialled in seat.dialled)
            pace = SOFT_PACE if through_device and device_soft() else FAR_PACE if far else 1
            seat.omega = LiveOmega(
                seat.id,
                self._scenario.n,
                self._board(seat, pulses),
                PERIOD * pace,
                pids.get,
                partial(self._steps, seat),
                patience=LITTLE_PATIENCE if far else PATIENCE,
            )

    def _steps(self, seat: HostedProcess) -> int | None:
        """How many steps its process has taken in the round that is under way."""
        return seat.current.steps if self._running and seat.current is not None else None

    def beat(self) -> None:
        """Start the failure detectors, if the protocol asks them anything."""
        if not self._scenario.protocol.elects:
            return
        for seat in self._seats.values():
            assert seat.omega is not None
            seat.omega.start()

    def _board(self, seat: HostedProcess, pulses: Mapping[int, str]) -> Board:
        shown = [dialled.pulse for dialled in seat.dialled if dialled.pulse is not None]
        if shown:
            return MemoryBoard(seat.id, shown)
        assert seat.pulse is not None
        seat.pulse_outbox = Outbox(seat.id, pulses, seat.key)
        return MessageBoard(seat.id, self._scenario.n, seat.pulse, seat.pulse_outbox)

    def _fans(self, seat: HostedProcess) -> dict[str, Any]:
        """Where all memories are shared memory, or all behind a device, one call writes to all of them."""
        if self._scenario.graph is not None or not seat.dialled or self._network:
            return {}
        if all(dialled.protocol.transport == "verbs" for dialled in seat.dialled):
            return self._device_fans([cast("VerbsConnection", dialled.protocol) for dialled in seat.dialled])
        segments = [dialled.segment for dialled in seat.dialled if dialled.segment is not None]
        if len(segments) < len(seat.dialled) or len(segments) > MAX_BATCH:
            return {}
        return {region.name: ShmFan(segments, region, seat.id, 0) for region in self._regions if not region.covers}

    def _device_fans(self, connections: Sequence[VerbsConnection]) -> dict[str, Any]:
        from rayrdma.transports.verbs.fan import VerbsFan

        return {region.name: VerbsFan(connections, region.name) for region in self._regions if not region.covers}

    # Rounds

    def run_round(self, instance: int, timeout: float, epoch_ns: int) -> list[InstanceReport]:
        """Run one instance of the protocol until its processes here are done, or ``timeout`` seconds.

        ``epoch_ns`` is when it began, for the times of the trace.
        """
        with self._turn:  # an actor that was stopped may find a later call waiting when it goes on
            self._thread = threading.get_ident()
            return self._run(instance, timeout, epoch_ns)

    def place(self) -> str:
        """Where the code of its processes is, which may never return."""
        lines = list(traceback.walk_stack(sys._current_frames()[self._thread]))
        return place(reversed(lines))

    def end_round(self, instance: int) -> None:
        """All correct processes are done: a Byzantine one, which may go on for ever, has to stop now."""
        self._over = max(self._over, instance)

    def settled(self, instance: int) -> None:
        """Return when all correct processes here have decided, or never will; they may go on for the others."""
        with self._settling:
            self._settling.wait_for(lambda: self._settled >= instance)

    def _run(self, instance: int, timeout: float, epoch_ns: int) -> list[InstanceReport]:
        self._network.begin()
        if self._wiring.tcp:
            epoch_ns = time.perf_counter_ns()  # another machine's clock says nothing here
        processes = []
        for seat in self._seats.values():
            if not seat.stopped:
                seat.current = self._process(seat, instance, epoch_ns)
                processes.append(seat.current)
        self._prepare([process.id for process in processes])
        deadline = time.monotonic() + timeout
        refused = {process.id: self._seats[process.id].refused for process in processes}
        queues = {
            port.completions.descriptor: port.completions
            for seat in self._seats.values()
            if seat.ports is not None and (port := seat.ports.protocol) is not None
        }
        far = any(each.answers is not None for seat in self._seats.values() for each in seat.dialled)
        # All that this one waits for wakes it, and a look in vain takes the processor from a memory on this machine.
        alone = processes[0] if far and len(processes) == 1 and not queues else None
        nap = NAP if self._network else NAP * FAR_PACE  # nothing wakes it for the end of a cut, or for another leader
        # A Byzantine process may go on for ever; alone in its actor it does so until the coordinator ends the round.
        awaited = [process for process in processes if process.instead is None] or processes
        for process in processes:
            process.begin(self._scenario.inputs[process.id])
        idle, self._running = 0, True
        while not all(process.finished for process in awaited):
            if self._settled < instance and all(process.settled for process in awaited):
                self._settle(instance)
            if alone is not None and not alone.ready and (rests := alone.rests) > NAP / 2:
                alone.wait(min(rests, nap), self._answers(processes))
                idle = 0
            # While a memory may answer within microseconds, a short spin; else sleep until something comes or is due.
            drowsy = idle > SPIN or (idle and min(process.rests for process in processes) > NAP / 2)
            while self._restarts and self._network.passed >= self._restarts[0].at:
                restart = self._restarts.pop(0)
                for process in processes:
                    if process.id == restart.process and not process.stopped:
                        process.begin_anew(restart, self._scenario.inputs[process.id])
            if drowsy:  # and look once more: what completes from here on wakes it
                for queue in queues.values():
                    queue.arm()
            happened = False
            for process in processes:
                if not process.finished:
                    happened |= process.step()
            idle = 0 if happened else idle + 1
            if idle and not far:
                os.sched_yield()  # where there are fewer cores than processes, another one may have something to do
            if time.monotonic() > deadline or self._over >= instance:
                break
            if drowsy and not happened:
                for descriptor in processes[0].wait(NAP, [*queues, *self._answers(processes)]) & queues.keys():
                    queues[descriptor].awake()
        self._running = False
        self._settle(instance)
        return [self.report(id, refused[id]) for id in refused]

    def _answers(self, processes: Iterable[LiveProcess]) -> list[int]:
        """The descriptors that tell of answers that are awaited. Nobody takes a late one, so it would wake for ever."""
        return [
            descriptor
            for process in processes
            if not process.finished
            for memory in process.asked
            if (descriptor := self._seats[process.id].dialled[memory].answers) is not None
        ]

    def _prepare(self, ids: Iterable[int]) -> None:
        """With the keys of the instance at hand, a process needs no agent any more for what it may do."""
        connections = [dialled.protocol for id in ids for dialled in self._seats[id].dialled]
        waiting = [connection for connection in connections if connection.transport == "verbs"]
        deadline = time.monotonic() + AGENTS_SECONDS
        while waiting := [one for one in waiting if one.lost is None and one.poll() is PENDING]:
            if time.monotonic() > deadline:
                return
            time.sleep(AGENTS_SECONDS / 1000)

    def _settle(self, instance: int) -> None:
        with self._settling:
            self._settled = instance
            self._settling.notify_all()

    def _process(self, seat: HostedProcess, instance: int, epoch_ns: int) -> LiveProcess:
        scenario = self._scenario
        for part in (*(dialled.protocol for dialled in seat.dialled), *seat.fans.values()):
            part.start(instance)
        assert seat.omega is not None
        assert seat.outbox is not None
        assert seat.identity is not None
        process = LiveProcess(
            seat.id,
            scenario.n,
            {region.name: region for region in self._regions},
            [dialled.protocol for dialled in seat.dialled],
            f"{scenario.seed}/{instance}",
            instance=instance,
            epoch_ns=epoch_ns,
            protocol=scenario.protocol,
            inbox=seat.inbox,
            outbox=seat.outbox,
            omega=seat.omega,
            fans=seat.fans,
            clockwork=self._clockworks[seat.id],
            identity=seat.identity,
            trace=scenario.trace,
            graph=scenario.graph,
            pause=NAP if scenario.protocol.clients else SHORTEST_PAUSE,
        )
        if seat.behaviour is not None:
            process.instead, process.sends = seat.behaviour(process, scenario.protocol, self._plan), None
        return process

    def report(self, id: int, refused_before: int = 0) -> InstanceReport:
        """How the round goes, or went, at a process; devices had refused so many of its operations before."""
        process, protocol = self._seats[id].current, self._scenario.protocol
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
            refused_by_devices=self._seats[id].refused - refused_before,
            rounds_taken=process.rounds_taken,
            settled=process.settled if protocol.clients or not protocol.decides else process.decided,
            restarted=tuple(process.restarted),
            earlier=tuple(process.earlier),
        )

    # Its end

    def crash_after(self, id: int, after: After) -> None:
        """Have a process crash after so many operations, counted from now on."""
        clockwork = self._clockworks[id]
        clockwork.crash_after, clockwork.counted = after, 0

    def stop(self, id: int) -> None:
        """A crash of one process among several: it takes no step any more, its heartbeats end."""
        self._stopper(id)()

    def _stopper(self, id: int) -> Any:
        def stop() -> None:
            seat = self._seats[id]
            seat.stopped = True
            if seat.current is not None:
                seat.current.stopped = True
            if seat.omega is not None:
                seat.omega.stop()

        return stop

    def close(self) -> None:
        """Let go of everything, in order."""
        for seat in self._seats.values():
            if seat.omega is not None:
                seat.omega.stop()
                if seat.omega.is_alive():
                    seat.omega.join(timeout=2)
            for dialled in seat.dialled:
                dialled.protocol.close()
                if dialled.pulse is not None:
                    dialled.pulse.close()
            for part in (seat.ports, seat.outbox, seat.pulse_outbox, seat.inbox, seat.pulse):
                if part is not None:
                    part.close()
