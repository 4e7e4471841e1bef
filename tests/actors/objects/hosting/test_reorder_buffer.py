"""Commands that come to an actor before those that they follow."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from rayrdma.actors.objects.hosting.forwarding import MAX_BLOCKED_FORWARDS
from rayrdma.actors.objects.hosting.gateway import MAX_BLOCKED_CALLS, THREADS_PER_GROUP
from rayrdma.actors.objects.hosting.reorder_buffer import ReorderBuffer
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.sessions import AskAgain

CALLS, THREADS = 100, 8


def test_each_has_its_turn_though_few_can_wait() -> None:
    """They come in the wrong order, and Ray makes those again that had to leave."""
    last, told, waiting = 0, {}, [*range(CALLS, 0, -1)]

    def ask(command: Command) -> int:
        nonlocal last
        if command.number > last + 1:
            raise AskAgain(early=True)
        last = max(last, command.number)
        return command.number

    turns = ReorderBuffer(ask, THREADS // 2, overflow_timeout=0.001)
    with ThreadPoolExecutor(THREADS) as threads:
        for _ in range(2):
            calls = {number: threads.submit(turns.execute, Command(1, number, 1, "", b"")) for number in waiting}
            waiting = []
            for number, call in calls.items():
                try:
                    told[number] = call.result()
                except AskAgain:
                    waiting.append(number)
    assert (told, waiting) == ({number: number for number in range(1, CALLS + 1)}, [])


def test_both_buffers_of_a_gateway_leave_a_thread_for_the_missing_command() -> None:
    arrived = []

    def submit(command):
        if not arrived:
            raise AskAgain(early=True)

    with ThreadPoolExecutor(THREADS_PER_GROUP) as threads:
        for limit in MAX_BLOCKED_CALLS, MAX_BLOCKED_FORWARDS:
            buffer = ReorderBuffer(submit, limit, 0.01)
            for number in range(2, 2 + THREADS_PER_GROUP):
                threads.submit(buffer.execute, Command(1, number, 1, "add", b""))
        try:
            threads.submit(arrived.append, 1).result(timeout=10)
        finally:
            arrived.append(1)  # or a failure would leave the threads blocked
