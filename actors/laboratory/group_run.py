"""One run of a protocol by the processes of a group, in whatever actors they live. They meet in a folder."""

from __future__ import annotations

import hashlib
import os
import pickle
import shutil
import tempfile
import threading
import time
from pathlib import Path

from rayrdma.actors.laboratory.loop import Loop
from rayrdma.actors.laboratory.memory_connections import connect_to_segments
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.inputs.scenario import Scenario
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from rayrdma.transports.shm import Segment

INSTANCE = 1
"""Of the protocol; the next run has memories of its own."""
TICK = 0.002
"""Seconds between two looks at what others have left in the folder."""


class GroupRun:
    """What one process knows of a run.

    Args:
        place: the folder that all processes of the group share.
        n: how many processes there are, also those that never take part.
        name: the same at all of them.
    """

    def __init__(self, place: Path, n: int, memories: int, rank: int, protocol: type[Protocol], name: str) -> None:
        self._protocol, self._name = protocol, name
        self._n, self._memories, self._rank = n, memories, rank
        self._folder = place / f"run-{hashlib.blake2b(f'{protocol.name}/{name}'.encode(), digest_size=8).hexdigest()}"

    def decide(self, value: Value, timeout: float) -> Value:
        """Take part, and return the decision. Who did so before it lost its state waits for that of the others.

        Raises:
            UsageError: the protocol can not be run so.
            EnvironmentProblem: there is no decision after ``timeout`` seconds.
        """
        until = time.monotonic() + timeout
        wiring = Wiring.of(Scenario(self._protocol, (value,) * self._n, self._memories), str(self._folder))
        self._make_memories(wiring)
        if not self._leave("began", b""):
            return self._decided_by_others(until)
        loop = self._loop(wiring, until)
        if self._left("decided") and not self._protocol.byzantine:  # who has decided may send nothing any more
            loop.close()
            decision = self._decided_by_others(until)
        else:
            decision = self._take_part(loop, timeout)
        self._leave("decided", pickle.dumps(decision))
        if len(self._left("decided")) == self._n:  # nobody needs them any more
            for memory in self._folder.glob("m*"):
                memory.unlink(missing_ok=True)
        return decision

    def _take_part(self, loop: Loop, timeout: float) -> Value:
        threading.Thread(target=self._run, args=(loop, timeout), name=self._protocol.name, daemon=True).start()
        loop.settled(INSTANCE)
        report = loop.report(self._rank)
        if not report.decided:
            raise self._undecided(report.waiting_for)
        return report.value

    def _run(self, loop: Loop, timeout: float) -> None:
        """Some protocols go on after their decision, for the others: up to the end of the time that these have."""
        loop.run_round(INSTANCE, timeout, time.perf_counter_ns())
        loop.close()

    def _undecided(self, waits: str) -> EnvironmentProblem:
        return EnvironmentProblem(f"{self._protocol.name} {self._name!r} has not decided in time: it waits for {waits}")

    def _decided_by_others(self, until: float) -> Value:
        while not (decided := self._left("decided")):
            if time.monotonic() > until:
                raise self._undecided("others, for this process took part before it was started again")
            time.sleep(TICK)
        value: Value = pickle.loads(decided[0].read_bytes())
        return value

    def _make_memories(self, wiring: Wiring) -> None:
        """Make them, unless another process was faster."""
        if self._folder.exists():
            return
        new = Path(tempfile.mkdtemp(dir=self._folder.parent))
        for memory in range(self._memories):
            for place, regions in enumerate(wiring.parts_of(memory).values()):
                Segment.create(new / f"m{memory}-{place}", self._n, regions, INSTANCE * (1 - place)).close()
        try:
            new.rename(self._folder)
        except OSError:
            shutil.rmtree(new)

    def _loop(self, wiring: Wiring, until: float) -> Loop:
        """What steps this process, connected to the memories and to the others."""
        loop = Loop(wiring, [self._rank], "")
        files = [sorted(self._folder.glob(f"m{memory}-*")) for memory in range(self._memories)]
        loop.dialled(self._rank, [connect_to_segments(self._rank, *each, wiring) for each in enumerate(files)])
        self._leave("key", loop.listens()["keys"][self._rank])
        while len(keys := self._left("key")) < self._n and self._protocol.byzantine:
            if time.monotonic() > until:
                raise self._undecided(f"{self._n - len(keys)} of {self._n} processes, which have not begun")
            time.sleep(TICK)
        everybody = range(self._n)
        loop.meet(
            {process: wiring.listen(process, "messages", "") for process in everybody},
            {process: wiring.listen(process, "beats", "") for process in everybody},
            {int(key.stem): key.read_bytes() for key in keys},
            {},
        )
        loop.beat()
        return loop

    def _leave(self, what: str, data: bytes) -> bool:
        """Leave something for the others: whether it was not there."""
        new = self._folder / f"{self._rank}.{what}-{os.getpid()}"
        new.write_bytes(data)
        try:
            os.link(new, self._folder / f"{self._rank}.{what}")
        except FileExistsError:
            return False
        finally:
            new.unlink()
        return True

    def _left(self, what: str) -> list[Path]:
        return sorted(self._folder.glob(f"*.{what}"))
