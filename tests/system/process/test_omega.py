"""The inputs of a live failure detector: heartbeats in memories, and the kernel's knowledge of a process."""

from __future__ import annotations

import signal
import subprocess

import pytest

from rayrdma.model.memory import Memory
from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Region
from rayrdma.system.process.omega import HEARTBEATS, HeartbeatOperation, MemoryBoard, kernel_probes
from rayrdma.transports.connection import PENDING
from tests.leftovers import wait_for

REGION = Region(HEARTBEATS, registers=2, of=int, permission=everyone(2), register_bytes=16)


class Local:
    """A connection to a memory in this process, which may crash."""

    transport = "local"
    lost: str | None = None

    def __init__(self, memory: Memory, process: int) -> None:
        self.memory = memory
        self.process = process
        self.crashed = False

    def start(self, instance: int) -> None:
        pass

    def post(self, operation: HeartbeatOperation) -> object:
        if self.crashed:
            return PENDING
        return self.memory.apply(self.process, operation.kind, HEARTBEATS, operation.register, operation.argument)

    def poll(self) -> object:
        return PENDING

    def close(self) -> None:
        pass


@pytest.mark.parametrize("crashed", [(), (0,), (1, 2)], ids=str)
def test_heartbeats_go_through_any_memory_that_answers(crashed: tuple[int, ...]) -> None:
    memories = [Memory([REGION]) for _ in range(3)]
    connections = {process: [Local(memory, process) for memory in memories] for process in (0, 1)}
    boards = {process: MemoryBoard(process, connections[process]) for process in (0, 1)}
    for count in range(1, 10):
        if count == 5:
            for process in (0, 1):
                for memory in crashed:
                    connections[process][memory].crashed = True
        boards[0].show(count)
        assert boards[1].look() == {0: count}


class Far(Local):
    """Answers after the step in which it was asked, as over a network."""

    transport = "tcp"
    answer: object = PENDING
    come = False

    def post(self, operation: HeartbeatOperation) -> object:
        self.answer, self.come = super().post(operation), False
        return PENDING

    def poll(self) -> object:
        return self.answer if self.come else PENDING


def test_heartbeats_are_shown_and_seen_where_no_answer_comes_within_a_step() -> None:
    memory = Memory([REGION])
    connections = [Far(memory, process) for process in (0, 1)]
    boards = [MemoryBoard(process, [connections[process]]) for process in (0, 1)]
    for count in range(1, 60):
        for board, connection in zip(boards, connections, strict=True):
            board.show(count)
            seen = board.look()
            connection.come = True
        assert seen.get(0, 0) >= count - 4


def test_the_probes_tell_a_running_process_from_a_paused_a_killed_and_a_remote_one() -> None:
    with subprocess.Popen(["sleep", "60"]) as child:
        probes = kernel_probes({0: child.pid, 1: 0}.get, bool)

        def state(process: int) -> tuple[bool, bool, bool]:
            return probes.is_local(process), probes.is_paused(process), probes.is_dead(process)

        try:
            assert [*map(state, range(3))] == [(True, False, False), (True, True, True), (False, False, False)]
            child.send_signal(signal.SIGSTOP)
            wait_for(lambda: state(0) == (True, True, False), "the pause")
        finally:
            child.kill()
        wait_for(lambda: probes.is_dead(0), "the death")
