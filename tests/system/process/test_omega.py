"""Omega's steps (P18, section 5): suspicion by the observer's own steps, trust again, twice the patience."""

from __future__ import annotations

import math
import os
import subprocess
from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.model.memory import Memory
from rayrdma.system.process.omega import (
    HEARTBEATS,
    HEARTBEATS_BEFORE_TIMEOUT_DECAY,
    SUSPICION_TIMEOUT_STEPS,
    HeartbeatOperation,
    LiveOmega,
    MemoryBoard,
    heartbeat_region,
    is_process_dead,
)
from rayrdma.transports.connection import PENDING
from tests.leftovers import wait_for


class Silence:
    """A board that nobody else writes on."""

    def show(self, count: int) -> None:
        pass

    def look(self) -> Mapping[int, int]:
        return {}


class Observed:
    """The Omega of one process, and the counts of the others, which beat or do not."""

    def __init__(self, process: int, n: int) -> None:
        self.omega = LiveOmega(process, n, Silence())
        self.counts = dict.fromkeys(range(n), -1)

    def steps(self, number: int, beating: tuple[int, ...]) -> None:
        for _ in range(number):
            for process in beating:
                self.counts[process] += 1
            self.omega.step(self.counts)


def test_the_first_leader_is_process_0_before_any_heartbeat() -> None:
    assert LiveOmega(2, 3, Silence()).leader == 0


def test_a_leader_that_beats_stays() -> None:
    observed = Observed(2, 3)
    observed.steps(10 * SUSPICION_TIMEOUT_STEPS, beating=(0, 1))
    assert observed.omega.leader == 0


def test_a_silent_leader_is_replaced_after_patience_steps_and_not_before() -> None:
    observed = Observed(2, 3)
    observed.steps(1, beating=(0, 1))
    observed.steps(SUSPICION_TIMEOUT_STEPS - 1, beating=(1,))
    assert observed.omega.leader == 0
    observed.steps(1, beating=(1,))
    assert observed.omega.leader == 1


def test_the_leader_is_the_least_process_that_is_not_suspected() -> None:
    observed = Observed(3, 5)
    observed.steps(SUSPICION_TIMEOUT_STEPS, beating=(2, 4))
    assert observed.omega.leader == 2
    observed.steps(SUSPICION_TIMEOUT_STEPS, beating=(4,))
    assert observed.omega.leader == 3, "itself it never suspects"


def test_a_process_never_suspects_itself() -> None:
    observed = Observed(0, 3)
    observed.steps(10 * SUSPICION_TIMEOUT_STEPS, beating=())
    assert observed.omega.leader == 0


@pytest.mark.parametrize(
    ("pid", "times"), [(os.getpid(), (1, 2, 4, 8, 16)), (None, (1, 2, 4, 6, 8))], ids=["here", "far"]
)
def test_who_beats_again_is_trusted_again_with_more_patience(pid, times) -> None:
    observed = Observed(1, 2)
    observed.omega = LiveOmega(1, 2, Silence(), pid=lambda process: pid)
    for more in times:
        observed.steps(more * SUSPICION_TIMEOUT_STEPS - 1, beating=())
        assert observed.omega.leader == 0
        observed.steps(1, beating=())
        assert observed.omega.leader == 1
        observed.steps(1, beating=(0,))


def test_patience_that_a_cut_has_cost_comes_back_and_what_a_slow_process_needs_stays() -> None:
    observed = Observed(1, 2)
    for _ in range(3):
        observed.steps(8 * SUSPICION_TIMEOUT_STEPS, beating=())
        observed.steps(1, beating=(0,))
    observed.steps(3 * HEARTBEATS_BEFORE_TIMEOUT_DECAY, beating=(0,))
    observed.steps(SUSPICION_TIMEOUT_STEPS, beating=())
    assert observed.omega.leader == 1
    for beat in range(2 * HEARTBEATS_BEFORE_TIMEOUT_DECAY):
        observed.steps(2 * SUSPICION_TIMEOUT_STEPS, beating=())
        assert beat < 3 or observed.omega.leader == 0
        observed.steps(1, beating=(0,))


def test_a_count_that_goes_back_is_no_heartbeat() -> None:
    observed = Observed(1, 2)
    observed.counts[0] = 7
    observed.steps(1, beating=())
    observed.counts[0] = 3
    observed.steps(SUSPICION_TIMEOUT_STEPS, beating=())
    assert observed.omega.leader == 1


@pytest.mark.slow
@given(
    pauses=st.lists(st.integers(min_value=1, max_value=40 * SUSPICION_TIMEOUT_STEPS), max_size=12),
    last=st.integers(min_value=1, max_value=1000),
)
def test_whatever_pauses_it_makes_a_process_that_beats_for_ever_is_leader_for_ever(
    pauses: list[int], last: int
) -> None:
    """Eventual accuracy: each false suspicion adds to the patience, so one that beats every k steps ends them."""
    observed = Observed(1, 2)
    for pause in pauses:
        observed.steps(pause, beating=())
        observed.steps(1, beating=(0,))
    suspicions = 0
    for _ in range(25):
        observed.steps(last, beating=())
        suspicions += observed.omega.leader == 1
        observed.steps(1, beating=(0,))
    assert observed.omega.leader == 0
    assert suspicions <= last // (2 * SUSPICION_TIMEOUT_STEPS) + 1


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
    memories = [Memory([heartbeat_region(2)]) for _ in range(3)]
    connections = {process: [Local(memory, process) for memory in memories] for process in (0, 1)}
    boards = {process: MemoryBoard(process, connections[process]) for process in (0, 1)}
    omega = LiveOmega(1, 2, boards[1])

    def beat(process: int, count: int) -> None:
        boards[process].show(count)

    for count in range(1, 5):
        beat(0, count)
        omega.step(boards[1].look())
        assert omega.leader == 0
    for process in (0, 1):
        for memory in crashed:
            connections[process][memory].crashed = True
    for count in range(5, 5 + 2 * SUSPICION_TIMEOUT_STEPS):
        beat(0, count)
        omega.step(boards[1].look())
        assert omega.leader == 0
    for _ in range(SUSPICION_TIMEOUT_STEPS):
        omega.step(boards[1].look())
    assert omega.leader == 1, "its heartbeats stopped"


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
    memory = Memory([heartbeat_region(2)])
    connections = [Far(memory, process) for process in (0, 1)]
    boards = [MemoryBoard(process, [connections[process]]) for process in (0, 1)]
    omega = LiveOmega(1, 2, boards[1])
    for count in range(1, 2 * SUSPICION_TIMEOUT_STEPS):
        for board, connection in zip(boards, connections, strict=True):
            board.show(count)
            seen = board.look()
            connection.come = True
        omega.step(seen)
        assert omega.leader == 0


def test_who_is_silent_and_was_killed_on_this_host_is_suspected_at_once_and_for_ever() -> None:
    with subprocess.Popen(["sleep", "60"]) as living, subprocess.Popen(["sleep", "60"]) as dying:
        omega = LiveOmega(2, 3, Silence(), pid={0: dying.pid, 1: living.pid}.get)
        omega.step({0: 1, 1: 1})
        omega.step({0: 1, 1: 1})
        assert omega.leader == 0
        dying.kill()
        wait_for(lambda: is_process_dead(dying.pid), "the kernel to know")
        omega.step({0: 1, 1: 1})
        assert omega.leader == 1
        omega.step({0: 2, 1: 2})  # what it had shown before its death
        assert (omega.leader, omega.trusted()) == (1, 2)
        living.kill()


def test_who_comes_late_knows_at_once_which_process_leads() -> None:
    with subprocess.Popen(["sleep", "60"]) as living:
        omega = LiveOmega(9, 10, Silence(), pid=lambda process: living.pid if process == 7 else 0)
        omega.step({7: 1})
        assert omega.leader == 7
        living.kill()


def test_a_process_that_hangs_in_one_step_is_taken_for_dead_until_it_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    shown: list[int] = []
    steps = [1]

    class Shows(Silence):
        def show(self, count: int) -> None:
            shown.append(count)

    monkeypatch.setattr("rayrdma.system.process.omega.HANG_TIMEOUT_S", 0.01)
    omega = LiveOmega(0, 1, Shows(), period=2**-16, steps=lambda: steps[0])
    omega.start()

    def is_quiet() -> bool:
        return len(shown) == math.ceil(0.01 * 2**16)

    wait_for(is_quiet, "it to fall silent")
    steps[0] = 2
    wait_for(lambda: not is_quiet(), "it to beat again")
    omega.stop()
    omega.thread.join()
