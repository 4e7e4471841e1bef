"""The arm over Ray: every party and every memory is an actor, joined by Ray's calls."""

from __future__ import annotations

import os
import signal
import tempfile
import traceback
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.system.ray_support.nodes import run_on_nodes, this_node_id
from rayrdma.transports.ray_channel import RayEnd, RayServer, sender
from rayrdma.transports.shm import Segment
from rayrdma.transports.wire_format import FrameConnection

from .live import SECONDS, LiveArm, LiveWorker, open_ledger, state, stop, until
from .party import MEMORIES, PROCESSES, REGIONS, Party
from .shm_arm import serve


class _Memory:
    """The actor of a memory."""

    def __init__(self) -> None:
        with tempfile.TemporaryDirectory(prefix="parity-", dir="/dev/shm") as folder:
            self._segment = Segment.create(f"{folder}/memory", PROCESSES, REGIONS)
        # A party that replaces a dead one gets a link of its own.
        self._server = RayServer(lambda link: serve(self._segment, link % PROCESSES))

    def pid(self) -> int:
        return os.getpid()

    def execute(self, link: int, frame: bytes) -> bytes | None:
        return self._server.apply(link, frame)

    def reset(self, instance: int) -> None:
        self._segment.reset(instance)

    def crash(self, instance: int) -> None:
        self._segment.crash(instance)


class _Party:
    """The actor of a party."""

    def __init__(self, process: int, ledger: str) -> None:
        self._process = process
        self._ledger = ledger

    def pid(self) -> int:
        return os.getpid()

    def connect(self, memories: list[Any], life: int, instance: int) -> None:
        ray.get([memory.pid.remote() for memory in memories])  # Ray connects at the first call
        ends = [RayEnd(sender(memory.execute, life * PROCESSES + self._process)) for memory in memories]
        connections = [FrameConnection(end, REGIONS, instance) for end in ends]
        self._party = Party(self._process, connections, open_ledger(self._ledger))

    def call(self, function: Callable[..., Any], arguments: tuple[Any, ...]) -> tuple[bool, Any]:
        try:
            return True, self._party.call(function, *arguments)
        except Exception as error:
            error.add_note(traceback.format_exc())
            return False, error


MemoryActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=PROCESSES)(_Memory)
PartyActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0)(_Party)


def _on(node: str, actor_class: Any) -> Any:
    return actor_class.options(scheduling_strategy=NodeAffinitySchedulingStrategy(node, soft=False))


def _resume(pid: int) -> None:
    os.kill(pid, signal.SIGCONT)


def _kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    _await_death(pid)


def _await_death(pid: int) -> None:
    until(lambda: state(pid) == "Z", f"the death of {pid}")


class RayWorker(LiveWorker):
    """An actor."""

    def __init__(self, arm: RayArm, process: int) -> None:
        self.actor = _on(this_node_id(), PartyActor).remote(process, arm.ledger_path)
        self.pid = ray.get(self.actor.pid.remote())
        ray.get(self.actor.connect.remote(arm.memories, next(arm.lives), arm.instance))
        self._answer: Any = None

    def begin(self, function: Callable[..., Any], *arguments: Any) -> None:
        self.busy = True
        self._answer = self.actor.call.remote(function, arguments)

    def result(self) -> Any:
        succeeded, result = ray.get(self._answer, timeout=SECONDS)
        self.busy = False
        if not succeeded:
            raise result
        return result

    def check(self) -> None:
        if self.busy and self.alive and ray.wait([self._answer], timeout=0)[0]:
            self.result()
            raise AssertionError("it has ended before what the test waits for happened")


class RayArm(LiveArm):
    """Actors for all. The memories take turns among ``nodes``."""

    name = "ray-channel"

    def __init__(self, nodes: Sequence[str]) -> None:
        super().__init__()
        self._nodes = [nodes[memory % len(nodes)] for memory in range(MEMORIES)]
        self.lives = count()
        self.memories: list[Any] = []
        self.pids: list[int] = []
        self._crashed: set[int] = set()
        for _ in range(MEMORIES):
            self._add_memory()

    def crash(self, memory: int) -> None:
        self._crashed.add(memory)
        ray.get(self.memories[memory].crash.remote(self.instance))

    def stop_memory(self, memory: int) -> None:
        """Returns when it has stopped."""
        self._beside(memory, stop)

    def resume_memory(self, memory: int) -> None:
        """Go on."""
        self._beside(memory, _resume)

    def kill_memory(self, memory: int) -> None:
        """Its process with it."""
        self._crashed.add(memory)
        self._beside(memory, _kill)

    def _beside(self, memory: int, function: Callable[[int], None]) -> None:
        """Call a function with a memory's PID, which is valid only on its node."""
        if self._nodes[memory] == this_node_id():
            function(self.pids[memory])
        else:
            run_on_nodes([self._nodes[memory]], function, self.pids[memory])

    def close(self) -> None:
        super().close()
        for memory, actor in enumerate(self.memories):
            ray.kill(actor)
            self._beside(memory, _await_death)

    def _add_memory(self) -> None:
        actor = _on(self._nodes[len(self.memories)], MemoryActor).remote()
        self.memories.append(actor)
        self.pids.append(ray.get(actor.pid.remote()))

    def _make_worker(self, process: int) -> RayWorker:
        return RayWorker(self, process)

    def _reset_memory(self, memory: int) -> None:
        if memory not in self._crashed:
            ray.get(self.memories[memory].reset.remote(self.instance))

    def _revive_memories(self) -> None:
        """New actors for memories, and for all who were connected to the old ones."""
        if not self._crashed:
            return
        for worker in self._workers.values():
            if worker.alive:
                worker.kill()
        for actor in self.memories:
            ray.kill(actor)
        self._crashed.clear()
        self.memories, self.pids = [], []
        for _ in range(MEMORIES):
            self._add_memory()
