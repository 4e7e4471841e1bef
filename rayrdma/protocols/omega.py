"""Omega, or eventual leader election, over shared memory (after P18, section 5).

Eventually all correct processes report the same correct leader forever.

A leader increments a heartbeat counter in a register of its own memory, and the others read it. A process that finds
the counter unchanged for too long drops the leader and *accuses* it. The contender with the fewest accusations leads. A
process that starts to lead, or that was accused, *notifies* all others so that they start or resume reading its
register.

Assumes: crash faults; memories do not crash; every process can access every memory; at least one correct process is
*timely*, meaning that the others take a bounded number of steps between two of its steps. All other processes and all
links may be arbitrarily slow, and nothing is assumed about real time. `Omega` needs reliable links.
`OmegaOverLossyLinks` does not use links at all.

Claims: it tolerates any number of crashes, as long as one timely process survives. Once the leader is stable, no
message is sent, only the leader writes (to its own memory), and the others read only the leader's register. The leader
reads nothing. With lossy links, every process also polls the counters in its own memory through which others notify and
accuse it. P18 shows that some process must write forever and the others must read forever, and that with lossy links
the leader must also read.

Timeouts count a process's own reads of memory, and use no clock. A slow process therefore times out slowly, and a
timely leader advances its heartbeat within a bounded number of those reads.

Invariants, which hold eventually:
    L1  all correct processes have the same leader, which is correct and does not change.
    L2  no message is sent.
    L3  only the leader writes; the others read the leader's register; the leader reads no remote memory.
    L4  a timely process is no longer accused.
"""

from __future__ import annotations

from typing import ClassVar

from rayrdma.model.errors import UsageError
from rayrdma.model.outcomes import Outcome
from rayrdma.model.permissions import exclusive_writer
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Region, Value, view
from rayrdma.model.tasks import Completion

LEADER = "leader"
"""The trace label under which a process records each new leader that it outputs."""
LOOP_PAUSE_DELAYS = 1
"""The pause between two iterations of the main loop, in delays (milliseconds in a live run). It avoids spinning."""


class State(Record, frozen=True):
    """The state that a process publishes.

    It is one register in the process's own memory, so one read returns all of it.

    Attributes:
        heartbeat: the number of loop iterations in which the process was the leader. It never wraps around.
        accusations: the number of accusations that the process has received.
        active: whether the process considers itself the leader. If False, its heartbeat is not expected to advance.
    """

    heartbeat: int
    accusations: int
    active: bool


class Notify(Record, frozen=True):
    """The message that tells a process that the sender leads, and that it should read the sender's register."""


class Accuse(Record, frozen=True):
    """The message that tells a leader that the sender has dropped it, because its heartbeat stopped advancing."""


def state_of(process: int) -> str:
    """Return the name of the region that holds the `State` of ``process``. It is used only in that process's memory."""
    return f"state of p{process}"


class Omega(Protocol):
    """One process of Omega over reliable links. It runs forever as a service, and never decides.

    Attributes:
        contenders: the other processes that may be the leader, each with its last read `State` (None before the first
            read).
        silent: for each process, the number of consecutive reads that found its heartbeat unchanged.
        patience: for each process, the number of such reads after which it is accused. It grows with every accusation,
            so a timely process is accused only finitely often.
    """

    name = "omega"
    messages: ClassVar[tuple[type[Record], ...]] = (Notify, Accuse)
    needs_graph = True
    elects = False

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        if len(process.reach) < process.n:
            raise UsageError("Omega's processes read each other's memories; give a complete shared-memory graph")
        self.leader = process.id
        self.contenders: dict[int, State | None] = {}
        self.silent = [0] * process.n
        self.patience = [1] * process.n
        self.heartbeat = 0
        self.accusations = 0  # accusations received by this process
        self.announced = False  # whether it has notified the others since it last began to lead or was accused
        self.notified_by: set[int] = set()
        self.accused = 0

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region(state_of(p), registers=1, permission=exclusive_writer(p, n), of=State) for p in range(n)]

    async def propose(self, value: Value) -> None:
        await self.process.race(self.turns(), self.listen())

    async def turns(self) -> None:
        """Run the main loop forever: process notifications, read the contenders' registers, then lead or follow."""
        self.process.note(LEADER, self.leader)
        while True:
            await self.hear()
            for other in list(self.contenders):
                await self.look(other)
            await self.follow(self.least_accused())
            await self.process.sleep(LOOP_PAUSE_DELAYS)

    async def hear(self) -> None:
        """Apply the notifications and accusations that arrived since the previous iteration.

        They are not applied on arrival, because a read that is in flight may return state from before the notification.
        """
        for other in sorted(self.notified_by):
            self.contenders.setdefault(other)
        self.notified_by.clear()
        if self.accused:
            self.accusations += self.accused
            self.accused = 0
            self.announced = False  # the accuser has dropped this process, so it must be notified again

    async def look(self, other: int) -> None:
        """Read a contender's register, and drop the contender if it is inactive or its heartbeat has timed out."""
        before = self.contenders[other]
        state = await self.shown_by(other)
        if not state.active:
            del self.contenders[other]
        elif before is None or state.heartbeat != before.heartbeat:
            self.contenders[other] = state
            self.silent[other] = 0
        else:
            self.silent[other] += 1
            if self.silent[other] == self.patience[other]:
                self.patience[other] += 1
                del self.contenders[other]
                await self.accuse(other)

    def least_accused(self) -> int:
        """Return the least accused among this process and the contenders. The lowest id wins a tie."""
        known = [(state.accusations, other) for other, state in self.contenders.items() if state is not None]
        return min([(self.accusations, self.process.id), *known])[1]

    async def follow(self, leader: int) -> None:
        """Output ``leader``. If that is this process, advance its heartbeat and notify the others if necessary."""
        before, self.leader = self.leader, leader
        if leader != before:
            self.process.note(LEADER, leader)
        if leader == self.process.id:
            self.heartbeat += 1
            await self.show(active=True)
            # Notify only after the write. A process that read earlier would see an inactive state and drop this leader.
            if not self.announced:
                self.announced = True
                await self.notify()
        elif before == self.process.id:
            self.announced = False
            await self.show(active=False)

    async def show(self, active: bool) -> None:
        """Publish this process's `State` in its own memory."""
        me = self.process.id
        await self.process.write(me, state_of(me), 0, State(self.heartbeat, self.accusations, active))

    async def shown_by(self, other: int) -> State:
        """Read the `State` of ``other`` from its memory. It exists, because a process writes it before it notifies."""
        state: State = await self.process.read(other, state_of(other), 0)
        return state

    def others(self) -> list[int]:
        return [other for other in range(self.process.n) if other != self.process.id]

    # Sending and receiving notifications and accusations

    async def listen(self) -> None:
        """Buffer incoming notifications and accusations for the next iteration of the main loop."""
        while True:
            sender, message = await self.process.receive(Notify, Accuse)
            if isinstance(message, Notify):
                self.notified_by.add(sender)
            else:
                self.accused += 1

    async def notify(self) -> None:
        """Notify all other processes that this process leads."""
        for other in self.others():
            self.process.send(other, Notify())

    async def accuse(self, other: int) -> None:
        """Notify ``other`` that this process has dropped it as a contender."""
        self.process.send(other, Accuse())


class Calls(Record, frozen=True):
    """Counters of how often one process has notified and accused another. They are stored in the receiver's memory."""

    notifications: int = 0
    accusations: int = 0


CALLS = "calls"


def calls_of(process: int) -> str:
    """Return the name of the region that holds the `Calls` made by ``process``, in each other process's memory."""
    return f"calls of p{process}"


class OmegaOverLossyLinks(Omega):
    """One process of Omega that sends no messages. Others notify and accuse it through counters in its memory."""

    name = "omega-over-lossy-links"
    messages = ()

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.made = [Calls()] * process.n
        self.taken = [Calls()] * process.n

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        calls = [Region(calls_of(p), registers=1, permission=exclusive_writer(p, n), of=Calls) for p in range(n)]
        return [*super().regions(n), *calls, view(CALLS, calls)]

    async def propose(self, value: Value) -> None:
        await self.turns()

    async def hear(self) -> None:
        """Poll the counters in this process's own memory, and apply the new notifications and accusations."""
        calls = await self.process.read_region(self.process.id, CALLS)
        for other, call in enumerate(calls):
            if call is not None:
                if call.notifications > self.taken[other].notifications:
                    self.notified_by.add(other)
                self.accused += call.accusations - self.taken[other].accusations
                self.taken[other] = call
        await super().hear()

    async def notify(self) -> None:
        others = self.others()
        await self.process.first(len(others), [self.call(other, notifications=1) for other in others])

    async def accuse(self, other: int) -> None:
        await self.call(other, accusations=1)

    def call(self, other: int, notifications: int = 0, accusations: int = 0) -> Completion[Outcome]:
        """Increment this process's counters in the memory of ``other``.

        The counters have one writer, so a plain write is enough.
        """
        before = self.made[other]
        made = self.made[other] = Calls(before.notifications + notifications, before.accusations + accusations)
        return self.process.write(other, calls_of(self.process.id), 0, made)
