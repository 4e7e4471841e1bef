"""Leaders of single decisions killed at random points: agreement, and a decision by a survivor, every time.

A set-up costs a second (nine actors, each an operating-system process), a round some milliseconds. So a run kills
four leaders, one after the other, each in a round of its own, and leaves the last process to decide alone, which
Protected Memory Paxos can. The point is random, from a seed that is printed:

* at an operation: right after the k-th write, read or change of permission, which may still take effect;
* at a moment: by somebody else, while a round is under way.
"""

from __future__ import annotations

import os
import random
import signal
import statistics
import threading

from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.quorums import majority
from rayrdma.model.trace import Decided, Delivered, Responded
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from tests.leftovers import wait_for

INPUTS = ("v0", "v1", "v2", "v3", "v4")
MEMORIES = 3
LEADERS_A_RUN = len(INPUTS) - 1
FIRST_LEADERS_POINTS = {"write": 15, "operation": 15, "send": 20}
"""Within about the first five rounds: a round takes its leader three writes and four messages."""
LATER_LEADERS_POINTS = {"permission": 6, "write": 12, "read": 6, "operation": 24}
"""Within about two rounds: a take-over takes 12 operations, 3 of which change permissions."""
MOST_ROUNDS = 60
LONGEST_WAIT = 0.008
"""Seconds from the start of a round to a kill from outside; about one round."""


class DecisionKills:
    """Runs, and what they have shown.

    Attributes:
        take_overs: seconds from the start of a round whose leader died undecided to the first decision.
        adopted: rounds in which a survivor found the dead leader's value in memory, and decided it.
    """

    transports = ("shm", "ray-channel", "verbs")
    leaders = 50

    def __init__(self) -> None:
        self.killed = 0
        self.take_overs: list[float] = []
        self.adopted = 0

    def run(self, transport: str, number: int, rng: random.Random) -> None:
        """One leader after the other is killed, by turns at operations and at moments."""
        faults = []
        if by_operation := number % 2 == 0:
            for process in range(LEADERS_A_RUN):
                points = LATER_LEADERS_POINTS if process else FIRST_LEADERS_POINTS
                operation = rng.choice(list(points))
                faults.append(Crash(process=process, at=After(operation, rng.randint(1, points[operation]))))
        is_traced = number % 4 != 2  # a traced process stops at its planned operation without a signal
        scenario = Scenario(ProtectedMemoryPaxos, INPUTS, MEMORIES, tuple(faults), transport=transport, trace=is_traced)
        with Coordinator.start(scenario) as coordinator:
            assert coordinator.transports == {transport: len(INPUTS) * MEMORIES}
            for instance in range(1, MOST_ROUNDS):
                dead = set(coordinator.dead()[0])
                if by_operation:
                    observation = coordinator.run_round(instance)
                else:
                    observation = _round_with_a_kill(coordinator, instance, rng)
                died = set(coordinator.dead()[0]) - dead
                _hold(observation, survivors=set(range(len(INPUTS))) - dead - died)
                if died and not died & {decided.process for decided in observation.decisions}:
                    self.take_overs.append(observation.decisions[0].time)
                    self.adopted += is_traced and _adopted(observation)
                if len(dead | died) == LEADERS_A_RUN:
                    break
            _hold(coordinator.run_round(MOST_ROUNDS), survivors={LEADERS_A_RUN})
            assert coordinator.dead() == ([*range(LEADERS_A_RUN)], [])
        self.killed += LEADERS_A_RUN

    def summary(self) -> str:
        assert self.adopted, "no leader died with its value in memory: nothing was shown about adoption"
        return (
            f"every round decided and agreed; a take-over took {1000 * statistics.median(self.take_overs):.0f} ms "
            f"(p50), {1000 * max(self.take_overs):.0f} ms (most); {self.adopted} times the dead leader's value was "
            "adopted"
        )


def _round_with_a_kill(coordinator: Coordinator, instance: int, rng: random.Random) -> Observation:
    """A round, and somewhere in it the present leader is killed from outside."""
    pids = coordinator.pids()
    leader = min(name for name in pids if name.startswith("p"))
    killer = threading.Timer(rng.uniform(0, LONGEST_WAIT), os.kill, (pids[leader], signal.SIGKILL))
    killer.start()
    observation = coordinator.run_round(instance)
    killer.join()
    wait_for(lambda: leader not in coordinator.pids(), f"the coordinator to notice the death of {leader}")
    return observation


def _hold(observation: Observation, survivors: set[int]) -> None:
    """Agreement and validity, and every survivor has decided."""
    assert check(observation) == [], observation
    assert (observation.undecided, observation.holdup) == ({}, None)
    assert survivors <= {decided.process for decided in observation.decisions}, (survivors, observation.decisions)


def _adopted(observation: Observation) -> bool:
    """Whether the first to decide found an accepted value of others in memory; then that is what it decided.

    What counts is what its last attempt read. In an earlier one it may have accepted its own value above theirs.
    A read that responds after those of a majority may come too late to count, and cannot reveal a decided value.
    """
    decided = observation.decisions[0]
    me = decided.process
    own = [event for event in observation.log if getattr(event, "process", None) == me]
    before = own[: next(place for place, event in enumerate(own) if isinstance(event, Decided))]
    if any(isinstance(event, Delivered) for event in before):
        return False  # it was told
    reads = [event.response for event in before if isinstance(event, Responded) and isinstance(event.response, tuple)]
    attempt = max((slots[me].minimum_proposal for slots in reads), default=0)
    last_reads = [slots for slots in reads if slots[me].minimum_proposal == attempt]
    for count in range(majority(MEMORIES), MEMORIES + 1):
        found = [slot for slots in last_reads[:count] for slot in slots if slot is not None]
        best = max(found, key=lambda slot: slot.accepted_proposal, default=None)
        if best is None or best.accepted_proposal == 0:
            if decided.value == INPUTS[me]:
                return False
        elif decided.value == best.value:
            return best not in [slots[me] for slots in reads]
    raise AssertionError((last_reads, observation.decisions))
