"""A log whose replicas are killed while clients ask for things; over processes of any kind.

Nothing here goes by how quick a machine is: clients tell through a pipe whenever a command was answered, and ask until
nobody listens any more.
"""

from __future__ import annotations

import math
import os
import random
import select
import signal
import struct
import sys
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from itertools import pairwise
from tempfile import TemporaryDirectory
from typing import ClassVar, Protocol

from rayrdma.framework.core.consensus.entries import LogShape
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.log_harness.replicated_log import Client, ReplicatedLog
from rayrdma.model.process import Process
from rayrdma.model.regions import Value

MEMORIES = 3
IN_FLIGHT = 4
"""So many commands clients wait for at most. Of one more that is answered, the last was asked after the first."""
LONGEST = 0.1
"""Seconds from the first answers of a leader to its death."""
TIME = "d"
"""Of an answer, by the clock that all processes share."""
SECONDS = 120.0
"""After so long without an answer, there will be none."""


class Insatiable(Client):
    """Asks as long as somebody listens."""

    def __init__(self, process: Process, replicas: int, name: str, answers: str) -> None:
        super().__init__(process, replicas, name)
        self._answers = os.open(answers, os.O_WRONLY)

    async def swap(self) -> bool:
        swapped = await super().swap()
        try:
            os.write(self._answers, struct.pack(TIME, time.monotonic()))
        except BrokenPipeError:
            self._remaining_requests = 0
        return swapped


class UnderLoad(ReplicatedLog):
    """Its clients are insatiable.

    Attributes:
        answers: the pipe through which they tell of every command that was answered.
    """

    answers: ClassVar[str]

    async def propose(self, value: Value) -> None:
        if self.process.id < self.replicas:
            return await super().propose(value)
        await Insatiable(self.process, self.replicas, str(value), self.answers).run(sys.maxsize)
        self.settled = True


class Answers:
    """The other end of the pipe.

    Attributes:
        times: of all answers.
    """

    def __init__(self, path: str) -> None:
        os.mkfifo(path)
        self._pipe = os.open(path, os.O_RDWR)  # for reading alone it would wait for who writes
        self.times: list[float] = []

    def more(self, count: int) -> None:
        """Return when so many more commands were answered than before this call."""
        if select.select([self._pipe], [], [], 0)[0]:  # a pipe holds no more than is read here
            self._read()
        until = len(self.times) + count
        while len(self.times) < until:
            assert select.select([self._pipe], [], [], SECONDS)[0], f"nothing was answered for {SECONDS:g} s"
            self._read()

    def _read(self) -> None:
        self.times += (time for (time,) in struct.iter_unpack(TIME, os.read(self._pipe, 1 << 16)))

    def close(self) -> None:
        """Let the clients come to an end."""
        os.close(self._pipe)


class Parties(Protocol):
    """Those of a scenario: actors, or whatever else runs."""

    def pids(self) -> dict[str, int]:
        """The operating system's process of each: "p0" -> pid, "m0" -> pid."""

    def run_round(self, instance: int) -> Observation:
        """Run them."""


class Deaths:
    """Runs that kill leaders, and what they have shown.

    Attributes:
        start: makes the parties of a scenario.
        replicas: in each run; all but one are killed.
        killed: so many leaders were.
        without: seconds in which no command was answered, the longest after the death of each leader.
        commands: so many were answered.
        slots: so many were decided.
        wraps: how often the ring of one log was used, at most.
    """

    def __init__(self, start: Callable[[Scenario], AbstractContextManager[Parties]], replicas: int) -> None:
        self.start = start
        self.replicas = replicas
        self.killed = 0
        self.without: list[float] = []
        self.commands = self.slots = self.wraps = 0

    def kill_all_but_one(self, transport: str, ring: int, commands: int, rng: random.Random) -> None:
        """One run, in which most times a memory dies, too, and at least so many commands are answered."""
        with TemporaryDirectory() as folder:

            class Log(UnderLoad):
                answers = f"{folder}/answers"
                shape = LogShape(ring=ring, chunks=8, digest_every=16, sessions=8)

            inputs = ("",) * self.replicas + ("a", "b")
            scenario = Scenario(Log, inputs, MEMORIES, transport=transport, timeout=SECONDS)
            with self.start(scenario) as parties, ThreadPoolExecutor(1) as pool:
                answers = Answers(Log.answers)  # not before others are forked, who would hold it, too
                killer = pool.submit(self.kill, parties.pids(), answers, commands, rng)
                observation = parties.run_round(1)
                killer.result()
        assert check(observation) == [], check(observation)
        assert not observation.undecided, observation.undecided
        slots = max(decided.slot for decided in observation.decisions)
        self.commands += len(answers.times)
        self.slots += slots
        self.wraps = max(self.wraps, slots // ring)

    def kill(self, pids: Mapping[str, int], answers: Answers, commands: int, rng: random.Random) -> None:
        """Do so at random moments, while clients ask."""
        loses_memory = rng.choice((None, *range(self.replicas - 1)))
        try:
            deaths = []
            answers.more(IN_FLIGHT + 1)
            for leader in range(self.replicas - 1):
                time.sleep(rng.uniform(0, LONGEST))
                if leader == loses_memory:
                    os.kill(pids[f"m{rng.randrange(MEMORIES)}"], signal.SIGKILL)
                deaths.append(time.monotonic())
                os.kill(pids[f"p{leader}"], signal.SIGKILL)
                if leader == self.replicas - 2 or rng.random() < 0.7:  # else the next one may die while it takes over
                    answers.more(IN_FLIGHT + 1)
            answers.more(commands - len(answers.times))
            self.killed += len(deaths)
            for death, end in pairwise([*deaths, math.inf]):
                later = [moment for moment in answers.times if moment > death]
                answered = [death, *(moment for moment in later if moment <= max(later[0], end))]
                self.without.append(max(after - before for before, after in pairwise(answered)))
        finally:
            answers.close()
