"""Measure the replicated log over shared memory: command latency, read latency, and throughput with two followers."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from multiprocessing.process import BaseProcess
from typing import Any

import cloudpickle

from rayrdma.actors.bench.counter import TimedCounter
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.code.importer import USER_PROCESS_MODULES
from rayrdma.framework.core.consensus.entries import Command, LogShape, MemorySet, Open
from rayrdma.framework.core.consensus.serving import ReadCall
from rayrdma.framework.core.consensus.sessions import AskAgain
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare
from rayrdma.framework.replica.incarnation import Incarnation
from rayrdma.framework.replica.poll_interval import MIN_FOLLOWER_POLL_S
from rayrdma.framework.spec.actor_spec import ActorSpec

from .arena import BURSTS, DECISION_ROW_NAME, MEMORIES, shm_fixture
from .figures import Figure, against, figure
from .followers import REPLICAS, all_exited, followers

COMMANDS_PER_BATCH, BATCHES = 200, 2_000
SHAPE = LogShape(chunks=8, batch_bytes=1536)
ADD, GET = pack((1,)), ReadCall("get", pack(()))


class SteppedReplica:
    """A real replica of a counter, with one client session. The benchmark drives its event loop, one step at a time."""

    def __init__(self, log_directory: LogDirectory, id: int) -> None:
        first, code = cloudpickle.dumps(TimedCounter()), bundle_class(TimedCounter, {})
        spec = ActorSpec("counter", {}, first, REPLICAS, MEMORIES, SHAPE, (), code=code, present=code)
        replica_id = log_directory.membership.claim_id(process=id)
        self._incarnation = Incarnation(
            log_directory, spec, USER_PROCESS_MODULES, replica_id, None, lambda leader, led: None
        )
        self._process, self.replica = self._incarnation.process, self._incarnation.replica
        self.close = self._incarnation.close
        self.number = self.answered = self.answered_ns = 0

    @property
    def count(self) -> int:
        """The number of commands that this replica has applied, which is the counter's value."""
        applied: int = unpack(self._incarnation.execute_read(GET))
        return applied

    def open(self) -> None:
        """Open the client session that the commands use."""
        opened: list[Any] = []
        self.replica.submit(Open("bench"), opened.append)
        self.session = opened[0].session

    def on_response(self, answer: Any) -> None:
        """Record the response to a command. If the command was rejected, the next one reuses its sequence number."""
        self.answered_ns = time.perf_counter_ns()
        if isinstance(answer, AskAgain):  # another replica suspected this one and was briefly the leader
            self.number -= 1
        else:
            self.answered += 1

    def submit_batch(self, commands: int) -> None:
        """Submit the next batch of commands, if all earlier ones are acknowledged. The log commits a batch as a unit.

        Args:
            commands: the total for the whole benchmark. Nothing more is submitted once it is reached.
        """
        if self.answered == self.number:
            for left in reversed(range(min(COMMANDS_PER_BATCH, commands - self.number))):
                self.replica.submit(self.command(), self.on_response, more=left > 0)

    def command(self) -> Command:
        """Return an increment command with the session's next sequence number."""
        self.number += 1
        return Command(self.session, self.number, self.number, "add", ADD)

    def step(self) -> None:
        """Poll the log copies for other replicas' writes and take one step, as a `LocalReplica` does on waking up."""
        self._process.poll_now()
        self._process.step()

    def free_log_space(self) -> None:
        """If the log is nearly full, step the leader until a snapshot has freed space.

        That can take several steps, because the leader first gives the followers time to take the snapshot.
        """
        leader = self.replica.leader
        while leader is not None and leader.needs_snapshot:
            self.step()
            leader.has_free_slot()

    def follow(self) -> None:
        """Take one step, then sleep until the next poll is due, as a `LocalReplica` does."""
        self.step()
        self._incarnation.socket.wait(min(self._process.idle_seconds, MIN_FOLLOWER_POLL_S))


@contextmanager
def temporary_log_directory() -> Iterator[LogDirectory]:
    """Yield the shared-memory directory of a new single-node log, and remove it on exit."""
    log_directory, every = LogDirectory(f"rayrdma-{secrets.token_hex(8)}"), tuple(range(MEMORIES))
    log_directory.create(SHAPE, REPLICAS, owner_pid=os.getpid())
    try:
        here = MachineShare("", 0, every, (0, REPLICAS), "")
        log_directory.add_memory_set((here,), here)
        log_directory.segments.activate(MemorySet(0, every))
        yield log_directory
    finally:
        log_directory.remove()


def log(bursts: int = BURSTS, batches: int = BATCHES) -> list[Figure]:
    """Measure the latency of a command and of a read at the leader, and the throughput with two followers.

    The baseline for the latencies is a Protected Memory Paxos decision. The samples alternate.
    """
    decisions, commands, reads = [], [], []
    clock = time.perf_counter_ns
    with (
        temporary_log_directory() as log_directory,
        shm_fixture() as single,
        closing(SteppedReplica(log_directory, 0)) as leader,
    ):
        leader.open()
        for instance in range(1, bursts + 1):
            alone = single.processes(instance)
            for process in alone:
                process.begin("a value of some bytes")
                decisions.append(process.decided_ns - process.started_ns)
            for _ in alone:
                command = leader.command()
                start = clock()
                leader.replica.submit(command, leader.on_response)
                commands.append(leader.answered_ns - start)
            for _ in alone:
                reading = leader.replica.read()
                start = clock()
                try:
                    reading.send(None)
                except StopIteration:
                    reads.append(clock() - start)
            leader.step()
            leader.free_log_space()
            if not len(commands) == len(reads) == leader.answered == leader.count:
                raise AssertionError("a command or a read did not complete immediately, so its timing is invalid")
    decision = figure(DECISION_ROW_NAME, decisions)
    decided = figure("log: a command decided and applied at the leader", commands)
    return [
        against(decided, decision.name, decision),
        against(figure("log: a linearizable read at the leader", reads), decision.name, decision),
        Figure("log: small commands a second, two replicas follow", throughput(batches), None, "1/s"),
    ]


@contextmanager
def leader_with_followers(commands: int) -> Iterator[tuple[SteppedReplica, Sequence[BaseProcess]]]:
    """Yield the leader of a new log and its two follower processes, which exit after applying ``commands`` commands."""
    with temporary_log_directory() as log_directory, closing(SteppedReplica(log_directory, 0)) as leader:
        leader.open()
        with followers(_follow, log_directory.path.name, commands) as processes:
            while len(log_directory.membership.registered()) < REPLICAS:
                all_exited(processes)
                time.sleep(0.01)
            yield leader, processes


def throughput(batches: int = BATCHES) -> float:
    """Return commands per second, from the first submission until all three replicas have applied the last command."""
    commands = batches * COMMANDS_PER_BATCH
    with leader_with_followers(commands) as (leader, processes):
        start = time.perf_counter()
        while not all_exited(processes):
            leader.submit_batch(commands)
            leader.step()
        return commands / (time.perf_counter() - start)


def _follow(id: int, name: str, commands: int) -> None:
    """Run follower ``id`` of the log ``name`` until it has applied ``commands`` commands. Runs in a child process."""
    replica = SteppedReplica(LogDirectory(name), id)
    while replica.count < commands:
        replica.follow()
