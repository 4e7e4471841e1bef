"""What the log costs over shared memory: a command, a read at the leader, and many commands with two followers."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from multiprocessing.process import BaseProcess
from typing import Any

import cloudpickle

from rayrdma.actors.laboratory.call_benchmark import TimedCounter
from rayrdma.actors.objects.code.bundle import code_of
from rayrdma.actors.objects.code.importer import USERS
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.segments import MachineShare
from rayrdma.actors.objects.replica.incarnation import NAP, Incarnation
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.replication.consensus.entries import Command, LogShape, MemorySet, Open
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.consensus.sessions import AskAgain
from rayrdma.replication.serde.calls import pack, unpack

from .arena import BURSTS, DECISION, MEMORIES, in_arena
from .figures import Figure, against, figure
from .followers import REPLICAS, ended, followers

BATCH, BATCHES = 200, 2_000
SHAPE = LogShape(chunks=8)
ADD, GET = pack((1,)), ReadCall("get", pack(()))


class SteppedReplica:
    """A replica of a counter, as every object has them, but stepped by who times it; and the session of a client."""

    def __init__(self, folder: LogDirectory, id: int) -> None:
        first, code = cloudpickle.dumps(TimedCounter()), code_of(TimedCounter, {})
        spec = ObjectSpec("counter", {}, first, REPLICAS, MEMORIES, SHAPE, (), code=code, present=code)
        replica_id = folder.membership.claim_id(process=id)
        self._incarnation = Incarnation(folder, spec, USERS, (), replica_id, lambda leader, led: None)
        self._process, self.replica = self._incarnation.process, self._incarnation.replica
        self.close = self._incarnation.end
        self.number = self.answered = self.answered_ns = 0

    @property
    def count(self) -> int:
        """How many commands were applied here."""
        applied: int = unpack(self._incarnation.call(GET))
        return applied

    def open(self) -> None:
        """Open a session."""
        opened: list[Any] = []
        self.replica.ask(Open("bench"), opened.append)
        self.session = opened[0].session

    def answer(self, answer: Any) -> None:
        """Take the answer to a command. If it was refused, the next one has its number."""
        self.answered_ns = time.perf_counter_ns()
        if isinstance(answer, AskAgain):  # another replica took this one for dead, and led for a moment
            self.number -= 1
        else:
            self.answered += 1

    def ask(self, commands: int) -> None:
        """If all before are answered, ask for a batch, which is decided together, until there are so many commands."""
        if self.answered == self.number:
            for left in reversed(range(min(BATCH, commands - self.number))):
                self.replica.ask(self.command(), self.answer, more=left > 0)

    def command(self) -> Command:
        """The next command."""
        self.number += 1
        return Command(self.session, self.number, self.number, "add", ADD)

    def step(self) -> None:
        """Look at what others have written, as a `LocalReplica` does after each rest, and react."""
        self._process.look_now()
        self._process.step()

    def make_room(self) -> None:
        """If there is little room left in the log, step until there is more: for a while it leaves that to others."""
        leader = self.replica.leader
        while leader is not None and leader.looks:
            self.step()
            leader.has_room()

    def follow(self) -> None:
        """Take a step, and rest as a `LocalReplica` does."""
        self.step()
        self._incarnation.socket.wait(min(self._process.rests, NAP))


@contextmanager
def log_folder() -> Iterator[LogDirectory]:
    """The memories of a log on this machine."""
    folder, every = LogDirectory(f"rayrdma-{secrets.token_hex(8)}"), tuple(range(MEMORIES))
    folder.create(SHAPE, REPLICAS, owner_pid=os.getpid())
    try:
        here = MachineShare("", 0, every, (0, REPLICAS), "")
        folder.add_memory_set((here,), here)
        folder.segments.activate(MemorySet(0, every))
        yield folder
    finally:
        folder.remove()


def log(bursts: int = BURSTS, batches: int = BATCHES) -> list[Figure]:
    """A command and a read, beside decisions of Protected Memory Paxos, in turns; and commands a second."""
    decisions, commands, reads = [], [], []
    clock = time.perf_counter_ns
    with log_folder() as folder, in_arena() as single, closing(SteppedReplica(folder, 0)) as leader:
        leader.open()
        for instance in range(1, bursts + 1):
            alone = single.processes(instance)
            for process in alone:
                process.begin("a value of some bytes")
                decisions.append(process.decided_ns - process.started_ns)
            for _ in alone:
                command = leader.command()
                start = clock()
                leader.replica.ask(command, leader.answer)
                commands.append(leader.answered_ns - start)
            for _ in alone:
                reading = leader.replica.read()
                start = clock()
                try:
                    reading.send(None)
                except StopIteration:
                    reads.append(clock() - start)
            leader.step()
            leader.make_room()
            if not len(commands) == len(reads) == leader.answered == leader.count:
                raise AssertionError("this was not the common case: its time means nothing")
    decision = figure(DECISION, decisions)
    decided = figure("log: a command decided and applied at the leader", commands)
    return [
        against(decided, decision.name, decision),
        against(figure("log: a linearizable read at the leader", reads), decision.name, decision),
        Figure("log: small commands a second, two replicas follow", throughput(batches), None, "1/s"),
    ]


@contextmanager
def followed(commands: int) -> Iterator[tuple[SteppedReplica, Sequence[BaseProcess]]]:
    """The leader of a log; and its two followers, which end once they have applied so many commands."""
    with log_folder() as folder, closing(SteppedReplica(folder, 0)) as leader:
        leader.open()
        with followers(_follow, folder.path.name, commands) as processes:
            while len(folder.membership.registered()) < REPLICAS:
                ended(processes)
                time.sleep(0.01)
            yield leader, processes


def throughput(batches: int = BATCHES) -> float:
    """Commands a second, from the first one until all three replicas have applied the last."""
    commands = batches * BATCH
    with followed(commands) as (leader, processes):
        start = time.perf_counter()
        while not ended(processes):
            leader.ask(commands)
            leader.step()
        return commands / (time.perf_counter() - start)


def _follow(id: int, name: str, commands: int) -> None:
    """In a process of its own: apply what is decided, until that many commands are."""
    replica = SteppedReplica(LogDirectory(name), id)
    while replica.count < commands:
        replica.follow()
