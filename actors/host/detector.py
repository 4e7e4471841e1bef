"""One failure detector for all processes of a host (X4).

Its `FailureDetector` suspects hosts instead of processes. A heartbeat says which of its host's processes run. A
process's leader is the first running one of a trusted host that no planned partition hides, as in the simulator.

With `Links`, a process learns of a new leader one latency after its host's detector has. The heartbeats themselves are
not delayed or lost, so no latency can cause a false suspicion.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import compress, cycle
from time import monotonic

import msgspec

from rayrdma.actors.host.network import LiveNetwork
from rayrdma.actors.reports import fingerprint
from rayrdma.laboratory.link_model import LinkModel
from rayrdma.model.regions import MALFORMED_DATA_ERRORS
from rayrdma.system.failure_detector import FailureDetector, HangDetector
from rayrdma.system.process.live_process import SECONDS_PER_MS
from rayrdma.system.process.omega import is_process_running, kernel_probes
from rayrdma.transports.links import Inbox, Outbox

HEARTBEAT_PERIOD_S = 0.002
SUSPICION_TIMEOUT_STEPS = 30
"""The smallest number of steps without a heartbeat after which a host is suspected."""
STEPS_PER_HEARTBEAT = 2
"""A host sends one heartbeat in this many steps, to each peer in turn, so its cost does not grow with the peers."""
MAX_MISSED_HEARTBEATS = 3
BLOCKED_S_PER_PROCESS = 5e-5
"""A garbage collection stops a host's heartbeats for a time that grows with its processes, so its timeout does too."""

_decode_heartbeat = msgspec.msgpack.Decoder(tuple[int, bytes]).decode


@dataclass(slots=True)
class OmegaView:
    """What the detector reports to one process. ``trusted`` returns how many processes appear to be alive."""

    trusted: Callable[[], int]
    leader: int = 0


@dataclass(frozen=True)
class RunningProcesses:
    """The processes that a detector trusts: those ``hosts``' members whose byte in ``flags`` is 1.

    No method visits the processes one by one, because thousands may crash in one run, each at its own time.
    """

    hosts: Sequence[Sequence[int]]
    flags: Sequence[bytes]

    def first_among(self, host: int, positions: Sequence[int]) -> int | None:
        """Return the first of them at these positions of a host, if there is one."""
        position = next(compress(positions, map(self.flags[host].__getitem__, positions)), None)
        return None if position is None else self.hosts[host][position]

    @property
    def count(self) -> int:
        """Their number."""
        return sum(flags.count(1) for flags in self.flags)

    @property
    def fingerprint(self) -> int:
        """A number that is equal at the hosts that trust the same processes."""
        return fingerprint(self.flags)


class HostBoard:
    """The heartbeats of all hosts, which it numbers from 0.

    Args:
        hosts: the processes of each host, in ascending order.
        own: the number of this host.
        flags: a byte for each of its processes, which is 1 while that runs. Other threads change it.

    Attributes:
        running: the latest flags of each host.
        is_hung: whether protocol code has blocked this host for so long that none of its processes counts as running.
    """

    def __init__(
        self, hosts: Sequence[Sequence[int]], own: int, flags: bytearray, inbox: Inbox, outbox: Outbox
    ) -> None:
        self.hosts = hosts
        self.own = own
        self.running = [b"\1" * len(members) for members in hosts]
        self.is_hung = False
        self._flags = flags
        self._inbox = inbox
        self._outbox = outbox
        self._numbers = {members[0]: number for number, members in enumerate(hosts)}
        self._turns = cycle(outbox.addresses)
        self._counts: dict[int, int] = {}

    def show(self, count: int) -> None:
        """Send a heartbeat to the peer whose turn it is, or to all if a process has stopped or resumed."""
        flags = bytes(len(self._flags)) if self.is_hung else bytes(self._flags)
        if flags != self.running[self.own]:
            self.running[self.own] = flags
            for peer in self._outbox.addresses:
                self._outbox.offer(peer, (count, flags))
        elif count % STEPS_PER_HEARTBEAT == 0 and self._outbox.addresses:
            self._outbox.offer(next(self._turns), (count, flags))

    def look(self) -> Mapping[int, int]:
        """Receive all waiting heartbeats, and return each host's highest known count."""
        while (frame := self._inbox.receive()) is not None:
            with contextlib.suppress(KeyError, *MALFORMED_DATA_ERRORS):
                host = self._numbers[frame.host]
                count, flags = _decode_heartbeat(frame.body)
                if count > self._counts.get(host, -1) and len(flags) == len(self.hosts[host]):
                    self._counts[host] = count
                    self.running[host] = flags
        return self._counts

    def first_running(self, host: int) -> float:
        """Return the lowest id among a host's running processes, or infinity."""
        position = self.running[host].find(1)
        return math.inf if position < 0 else self.hosts[host][position]


class HostDetector:
    """The heartbeat thread of one host, which gives each local process its leader.

    Args:
        pids: the PID of each host in this PID namespace, by its number.
        turn: returns the number of the step that the host's scheduler is executing, or None between turns.
        views: those of the local processes. The detector's thread updates them, so even a busy process sees a change.
        notify: called with the processes whose leader has changed.

    Attributes:
        up: the running processes of the trusted hosts.
    """

    def __init__(
        self,
        board: HostBoard,
        period: float,
        pids: Mapping[int, int],
        turn: Callable[[], int | None],
        network: LiveNetwork,
        views: Mapping[int, OmegaView],
        notify: Callable[[Collection[int]], None],
    ) -> None:
        hosts = len(board.hosts)
        timeout_steps = max(SUSPICION_TIMEOUT_STEPS, MAX_MISSED_HEARTBEATS * STEPS_PER_HEARTBEAT * hosts)
        timeout_steps += int(max(map(len, board.hosts)) * BLOCKED_S_PER_PROCESS / period)
        # A silent host that the kernel reports as running is only short of CPU time.
        probes = kernel_probes(pids.get, is_vouched_for=lambda host: host in pids and is_process_running(pids[host]))
        self._detector = FailureDetector(board.own, hosts, probes, timeout_steps, vouches_at_timeout=True)
        self.thread = threading.Thread(target=self._run, args=(period, turn), name=f"omega-p{board.own}", daemon=True)
        self._stopped = threading.Event()
        self._board = board
        self.up = RunningProcesses(board.hosts, [*board.running])
        self._network = network
        self._links = None if network.links is None else LinkModel(network.links, seed="")  # only for its latencies
        self._views = views
        self._notify = notify
        self._published: object = None
        # Processes on the same sides of all partitions form a group. It has one leader, and one candidate per host.
        self._groups = [_group_positions(members, network) for members in board.hosts]
        self._leaders = [0] * len(self._groups[board.own])
        self._changes: list[tuple[float, int, int, int]] = []  # a heap of (due, number, process, leader)
        self._numbers = itertools.count(1)
        self._latest: dict[int, int] = {}  # the last leader that has been sent to each process
        self._applied: dict[int, int] = {}  # the number of the last change that has reached it
        self._is_changing = False

    @property
    def fingerprint(self) -> int | None:
        """That of the trusted processes, or None while a change has not reached every process."""
        trusted = self.up.fingerprint
        return None if self._is_changing else trusted

    def stop(self) -> None:
        """Stop sending heartbeats, and let the thread exit."""
        self._stopped.set()

    def _run(self, period: float, turn: Callable[[], int | None]) -> None:
        board, detector, hang = self._board, self._detector, HangDetector()
        count = leading_host = 0
        while not self._stopped.is_set():
            # A hung host says so. Silence would not do, because the kernel vouches for a host that spins.
            board.is_hung = hang.step(period, turn())
            count += 1
            board.show(count)
            detector.step(monotonic(), period, board.look(), leading_host)
            leading_host = detector.elect(leading_host, lambda: min(detector.trusted(), key=board.first_running))
            self._publish()
            self._stopped.wait(period)

    def _publish(self) -> None:
        """Update `up` and the views from the suspicions and the partitions."""
        now = self._network.elapsed_s
        running = {host: self._board.running[host] for host in self._detector.trusted()}
        state = running, [cut.at <= now < cut.until for cut in self._network.partitions]
        if state != self._published:
            self._published, self._is_changing = state, True
            hosts, earlier = self._board.hosts, self.up.flags[self._board.own]
            self.up = RunningProcesses(hosts, [running.get(host, bytes(len(each))) for host, each in enumerate(hosts)])
            has_resumed = int.from_bytes(running[self._board.own]) & ~int.from_bytes(earlier)
            self._update_views(now, bool(has_resumed))
        if self._is_changing:
            self._apply_changes()

    def _update_views(self, now: float, has_resumed: bool) -> None:
        """Send the running processes their leaders. A process keeps its old one while it is paused."""
        members, flags = self.up.hosts[self._board.own], self.up.flags[self._board.own]
        firsts = (self.up.first_among(host, each) for host, groups in enumerate(self._groups) for each in groups)
        candidates = sorted(first for first in firsts if first is not None)
        seen_at = monotonic()
        for group, positions in enumerate(self._groups[self._board.own]):
            leader = self._network.leader(members[positions[0]], candidates, now)
            if leader != self._leaders[group] or has_resumed:
                self._leaders[group] = leader
                for process in (members[position] for position in positions if flags[position]):
                    if (earlier := self._latest.get(process, 0)) != leader:
                        self._latest[process] = leader
                        # The lower of the two has caused the change: it has either returned or gone.
                        due = seen_at + self._latency_s(min(earlier, leader), process)
                        heappush(self._changes, (due, next(self._numbers), process, leader))

    def _latency_s(self, sender: int, receiver: int) -> float:
        if self._links is None or sender == receiver:
            return 0.0
        return self._links.latency(sender, receiver) * SECONDS_PER_MS

    def _apply_changes(self) -> None:
        """Give each process the leader that has reached it, unless a later change from nearby has overtaken that."""
        changed, now = [], monotonic()
        while self._changes and self._changes[0][0] <= now:
            _, number, process, leader = heappop(self._changes)
            if number > self._applied.get(process, 0):
                self._applied[process] = number
                self._views[process].leader = leader
                changed.append(process)
        if changed:
            self._notify(changed)
        self._is_changing = bool(self._changes)


def _group_positions(members: Sequence[int], network: LiveNetwork) -> list[Sequence[int]]:
    """Return the positions among a host's members of each group that no partition divides."""
    if not network:
        return [range(len(members))]
    groups: defaultdict[int | None, list[int]] = defaultdict(list)
    for position, process in enumerate(members):
        groups[network.representatives.get(process)].append(position)
    return [*groups.values()]
