"""Run a protocol once among the members of a group, which are the caller's own actors on one host.

There is no coordinator. The members find each other through files in a shared directory. The protocol's *memories*, the
registers that the members share, are in a shared-memory file in that directory.
"""

from __future__ import annotations

import hashlib
import os
import pickle
import shutil
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path

from rayrdma.actors.host.process_group import ProcessGroup
from rayrdma.actors.memory_layout import MemoryLayout
from rayrdma.actors.reports import Progress
from rayrdma.actors.wiring import FIRST_INSTANCE, Peer, Wiring
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from rayrdma.transports.shm import Arena

FILE_POLL_INTERVAL_S = 0.002
"""Seconds between polls for the files that other members publish in the run's directory."""


class GroupRun:
    """One member's view of a protocol run.

    Args:
        place: the directory that all members of the group share.
        n: the number of processes in the group, including those that never take part.
        memories: the number of memories that the run uses.
        rank: this member's process id.
        protocol: the protocol to run.
        name: the name of the run. All members must pass the same name.
    """

    def __init__(self, place: Path, n: int, memories: int, rank: int, protocol: type[Protocol], name: str) -> None:
        self._protocol, self._name = protocol, name
        self._n, self._memories, self._rank = n, range(memories), rank
        self._folder = place / f"run-{hashlib.blake2b(f'{protocol.name}/{name}'.encode(), digest_size=8).hexdigest()}"

    def decide(self, value: Value, timeout: float) -> Value:
        """Propose ``value`` and return the decision.

        A member that already took part in this run and then lost its state does not take part again. It waits for
        another member's decision instead.

        Raises:
            UsageError: the protocol cannot run with this group's configuration or with this value.
            EnvironmentProblem: there is no decision after ``timeout`` seconds.
        """
        deadline = time.monotonic() + timeout
        wiring = Wiring.of(Scenario(self._protocol, (value,) * self._n, len(self._memories)), str(self._folder))
        wiring = replace(wiring, trace_limit=0)  # a member sees too little of a run to check it
        self._create_memories(wiring)
        if not self._publish("began", b""):
            return self._await_published_decision(deadline)
        loop = self._connect_loop(wiring, deadline)
        # A member that has decided may have stopped sending, so if one has published its decision, adopt that instead
        # of running the protocol. A Byzantine-tolerant protocol must run anyway, because the file could be false.
        if self._published("decided") and not self._protocol.byzantine:
            loop.close()
            decision = self._await_published_decision(deadline)
        else:
            decision = self._participate(loop, timeout)
        self._publish("decided", pickle.dumps(decision))
        if len(self._published("decided")) == self._n:  # every member has decided, so the memories can be removed
            for memory in self._folder.glob("m*"):
                memory.unlink(missing_ok=True)
        return decision

    def _participate(self, loop: ProcessGroup, timeout: float) -> Value:
        threading.Thread(target=self._run, args=(loop, timeout), name=self._protocol.name, daemon=True).start()
        loop.await_progress(
            FIRST_INSTANCE, Progress()
        )  # returns at the decision, whatever the protocol does afterwards
        report = loop.report(self._rank)
        if not report.decided:
            raise self._timeout_error(report.waiting_for)
        return report.value

    def _run(self, loop: ProcessGroup, timeout: float) -> None:
        """Run the protocol on a background thread, then close ``loop``.

        Some protocols keep running after they decide in order to help the other members. ``timeout`` limits how long.
        """
        loop.run_round(FIRST_INSTANCE, timeout, time.perf_counter_ns())
        loop.close()

    def _timeout_error(self, waits: str) -> EnvironmentProblem:
        return EnvironmentProblem(f"{self._protocol.name} {self._name!r} has not decided in time: it waits for {waits}")

    def _await_published_decision(self, deadline: float) -> Value:
        while not (decided := self._published("decided")):
            if time.monotonic() > deadline:
                raise self._timeout_error("another process's decision, because this one restarted after taking part")
            time.sleep(FILE_POLL_INTERVAL_S)
        value: Value = pickle.loads(decided[0].read_bytes())
        return value

    def _create_memories(self, wiring: Wiring) -> None:
        """Create the run's directory and memories atomically, unless another member has already done so."""
        if self._folder.exists():
            return
        new = Path(tempfile.mkdtemp(dir=self._folder.parent))
        if self._memories:
            layouts = MemoryLayout(wiring.scenario).segments(self._memories)
            Arena.create(new / Path(wiring.arena_path(self._memories)).name, layouts, FIRST_INSTANCE)
        try:
            new.rename(self._folder)
        except OSError:
            shutil.rmtree(new)

    def _connect_loop(self, wiring: Wiring, deadline: float) -> ProcessGroup:
        """Return the event loop for this member, connected to the memories and to the other members.

        For a Byzantine protocol, first wait until every member has published its public key.
        """
        loop = ProcessGroup(wiring, [self._rank], "")
        if self._memories:
            loop.connections.add_arena(self._memories, Arena.attach(wiring.arena_path(self._memories)))
        self._publish("key", loop.as_peer().keys[self._rank])
        while len(keys := self._published("key")) < self._n and self._protocol.byzantine:
            if time.monotonic() > deadline:
                raise self._timeout_error(f"{self._n - len(keys)} of {self._n} processes, which have not started")
            time.sleep(FILE_POLL_INTERVAL_S)
        public = {int(key.stem): key.read_bytes() for key in keys}
        peers = []
        for rank in range(self._n):
            addresses = {purpose: wiring.inbox_endpoint(rank, purpose, "") for purpose in wiring.purposes}
            peers.append(Peer([rank], addresses, {rank: public[rank]} if rank in public else {}))
        loop.connect_peers(peers, {})  # this does not wait for the links, because a member may never take part
        loop.beat()
        return loop

    def _publish(self, suffix: str, data: bytes) -> bool:
        """Publish ``data`` atomically as the file "<rank>.<suffix>". Return False if that file already exists."""
        new = self._folder / f"{self._rank}.{suffix}-{os.getpid()}"
        new.write_bytes(data)
        try:
            os.link(new, self._folder / f"{self._rank}.{suffix}")
        except FileExistsError:
            return False
        finally:
            new.unlink()
        return True

    def _published(self, suffix: str) -> list[Path]:
        return sorted(self._folder.glob(f"*.{suffix}"))
