"""The machines that share an object. When one is lost or drained, the log moves to new memories on others."""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError

from rayrdma.actors.objects.client.blocking import LogClient
from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.hosting.memory_actor import ObjectMemoryActor
from rayrdma.actors.objects.node.errors import MajorityLost
from rayrdma.actors.objects.node.segments import MachineShare, MachineShares
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.actors.ray_support.nodes import (
    actors_of,
    addresses,
    draining,
    first_machines,
    machines_with,
    on,
    this_machine,
)
from rayrdma.clusters.needs import ANY, Needs
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.quorums import majority
from rayrdma.replication.consensus.entries import Configure, MemorySet

TICK = 0.02
"""Seconds between two looks whether the memories that the log moves to have a snapshot."""
MOVES = 10.0
"""Seconds that the log has to decide that it moves. Then the machines are looked at again, for more may be lost."""
GRACE = 2.0
"""Seconds for which the actors of a machine that the object has left go on with the calls that they have."""
FULL = 60.0
"""Seconds for which a machine is not tried again that had no room for the object."""
CHECK_TIMEOUT_S = 0.5
"""How long a node has to confirm that it has its memories. One that is silent is taken to have them."""
ENDED = 5.0
"""Seconds that the actors of an object have to end in order. Who does not answer is on a machine that is lost."""
MOVE_JOB = "move to another node"

logger = logging.getLogger(__name__)


def choose(memories: int, machines: int | None, needs: Needs = ANY) -> tuple[str, ...]:
    """The machines for an object that is made here.

    Args:
        machines: how many; None: as many as there are, if the loss of any one of them is then survived, else one.
    Raises:
        UsageError: there are not so many, or fewer memories.
    """
    if machines is None:
        machines = len(first_machines(None, needs)[:memories])
        if memories - -(-memories // machines) < majority(memories):
            machines = 1
    if not 1 <= machines <= memories:
        raise UsageError(f"{memories} memories can not be on {machines} machines; give 1 to {memories}")
    return first_machines(machines, needs)


class MemoryPlacement:
    """An object's memories, on as many machines as it was made on, if there are so many.

    Attributes:
        memories: that the log is on.
        shares: who has what of them.
    """

    def __init__(self, name: str, spec: ObjectSpec) -> None:
        self._name, self._spec = name, spec
        self._untidy = True  # whether a move may have been begun, or have left something behind
        self._full: dict[str, float] = {}  # since when machines have no room
        self._emptied: set[str] = set()  # nodes of the present shares whose /dev/shm was emptied
        self.memories, self.shares = self._present() or self._begin()

    def _present(self) -> tuple[MemorySet, MachineShares] | None:
        """Return where the log is, according to the first node that knows, or None if it has not begun yet.

        Raises:
            MajorityLost: no node knows, because /dev/shm was emptied. The log must not begin again.
        """
        emptied = False
        asked = [host.present.remote() for host in actors_of(self._name, r"/memory-\d+").values()]
        while asked:
            (first, *_), asked = ray.wait(asked)
            try:
                if (present := ray.get(first)) is not None:
                    return present  # type: ignore[no-any-return]
            except MajorityLost:
                emptied = True
            except (RayActorError, ActorUnschedulableError):  # its node is lost
                pass
        if emptied:
            raise MajorityLost("the actor's memories were removed from /dev/shm")
        return None

    def _begin(self) -> tuple[MemorySet, MachineShares]:
        shares = self._divide(0, [], self._spec.machines)
        self._on(shares, "take", shares)
        memories = MemorySet(0, tuple(range(self._spec.memories)))
        self._on(shares, "settle", memories)
        return memories, shares

    def _divide(self, first: int, kept: Sequence[MachineShare], others: Sequence[str]) -> MachineShares:
        """Who gets what of the memories from this one on: these machines, the others with actors of their own."""
        spec, taken = self._spec, [share.ids for share in kept]
        bounds = [place * spec.processes // len(spec.machines) for place in range(len(spec.machines) + 1)]
        free = [ids for ids in pairwise(bounds) if ids not in taken]
        new = itertools.count(1 + max(share.host for share in self.shares) if first else 0)
        places = [
            *((share.host, share.ids) for share in kept),
            *zip(new, free[: len(others)], strict=False),
        ]
        machines = [*(share.machine for share in kept), *others]
        reached = ray.get([self._host(host, at).where.remote() for (host, _), at in zip(places, machines, strict=True)])
        memories = range(first, first + spec.memories)
        return tuple(
            MachineShare(machine, host, tuple(memories[place :: len(places)]), ids, address)
            for place, ((host, ids), (machine, address)) in enumerate(zip(places, reached, strict=True))
        )

    def _host(self, host: int, machine: str) -> Any:
        """The actor that has the memories of a machine, which is made if there is none."""
        spec = self._spec
        return ObjectMemoryActor.options(name=f"{self._name}/memory-{host}", **on(machine)).remote(
            spec.folder(self._name, machine), spec.shape, spec.processes, spec.regions, self._name * spec.is_pool
        )

    def _on(self, shares: Sequence[MachineShare], method: str, *args: Any) -> list[Any]:
        """What the actors of those of these machines that live say to this."""
        hosts = [self._host(share.host, share.machine) for share in self._alive(shares)]
        return ray.get([getattr(host, method).remote(*args) for host in hosts])  # type: ignore[no-any-return]

    def _alive(self, shares: Sequence[MachineShare]) -> list[MachineShare]:
        """Return the shares whose nodes are alive and have not lost their memories."""
        nodes = addresses().keys() - self._emptied
        return [share for share in shares if share.machine in nodes]

    def _count_alive(self, shares: MachineShares) -> int:
        return sum(len(share.memories) for share in self._alive(shares))

    def find_emptied(self) -> None:
        """Find the nodes whose /dev/shm was emptied. Their memories are lost, as if the nodes had died."""
        self._emptied &= {share.machine for share in self.shares}
        hosts = actors_of(self._name, r"/memory-\d+")
        calls = {
            host.was_emptied.remote(share.memories): share
            for share in self._alive(self.shares)
            if (host := hosts.get(f"{self._name}/memory-{share.host}")) is not None
        }
        ready, _ = ray.wait(list(calls), num_returns=len(calls), timeout=CHECK_TIMEOUT_S) if calls else ([], [])
        for call in ready:
            with contextlib.suppress(RayActorError, ActorUnschedulableError):  # its node is being lost
                if ray.get(call):
                    self._emptied.add(machine := calls[call].machine)
                    logger.error(
                        "The memories of %r on %s were removed from /dev/shm. If systemd removes them at logout, set "
                        "RemoveIPC=no in logind.conf.",
                        self._name,
                        addresses().get(machine),
                    )

    def left(self) -> int:
        """How many of the memories are on machines that live."""
        return self._count_alive(self.shares)

    def lose(self) -> None:
        """Say on the machines that live that too many are lost."""
        self._on(self.shares, "lose")

    def spare(self) -> Iterator[str]:
        """The machines that could take the place of one of the object's."""
        used = {share.machine for share in self.shares}
        used |= {machine for machine, since in self._full.items() if time.monotonic() < since + FULL}
        return (machine for machine in machines_with(self._spec.needs) if machine not in used)

    def mend(self, client: LogClient) -> None:
        """Go on without lost or drained machines, and on others that there are instead.

        It can be begun again after any step, also by another one of these: a machine keeps what it was told first.
        """
        alive, spec = self._alive(self.shares), self._spec
        kept, others = self._plan(alive, draining())
        first = self.memories.memories[-1] + 1
        begun = next(filter(None, self._on(alive, "shares", first)), None) if self._untidy else None
        if len(kept) == len(self.shares) and not others and begun is None:
            if len(kept) == len(spec.machines) and not draining():
                background_failures.resolve(spec.origin, MOVE_JOB)
            if self._untidy:  # by now all processes have seen that the log has moved
                self._on(kept, "tidy")
                self._dismiss()
                self._untidy = False
            return
        self._untidy = True
        shares = begun or self._divide(first, kept, others)
        if begun is None and not self._has_room(shares, others):
            self._dismiss()
            return
        if any(taken != shares for taken in self._on(shares, "take", shares)):
            return
        # Replicas that stay behind never reach the new memories: see `LogDirectory.vacate`. So nobody has to wait for
        # them to leave, which only saves a take-over in the midst of the move.
        for replica in self._actors("replica", without=shares):
            replica.hold.options(max_task_retries=0).remote(False)
        numbers = tuple(range(first, first + spec.memories))
        memories: MemorySet = client.ask(Configure(self.memories.base, numbers), MOVES)
        while sum(self._on(shares, "covers", memories)) < majority(spec.memories):
            if self._count_alive(shares) < majority(spec.memories):
                self.shares = shares  # the object is lost, as `left` will tell
                return
            time.sleep(TICK)
        # Now a process can begin there, and needs the others no more.
        self._on(shares, "settle", memories)
        self.memories, self.shares = memories, shares
        if others:
            background_failures.resolve(spec.origin, MOVE_JOB)
        self._dismiss()

    def _plan(self, alive: list[MachineShare], leaving: set[str]) -> tuple[list[MachineShare], list[str]]:
        """The shares that stay where they are, and the machines for new ones.

        One drained machine is left at a time, the manager's last, so that replicas which stay decide each move.
        """
        drained = sorted(
            (one for one in alive if one.machine in leaving), key=lambda one: one.machine == this_machine()
        )
        kept = [share for share in alive if share not in drained[:1]] or alive
        others = list(itertools.islice(self.spare(), len(self._spec.machines) - len(kept)))
        return kept if others or len(drained) < len(alive) else alive, others

    def _has_room(self, shares: MachineShares, others: Sequence[str]) -> bool:
        """Whether the new machines take their shares. The others are told only then, for they never forget it."""
        new = [share for share in shares if share.machine in others]
        for share in new:
            try:
                if self._on([share], "take", shares) != [shares]:  # it was told of an earlier try
                    return False
            except EnvironmentProblem as error:
                self._full[share.machine] = time.monotonic()
                why = str(error).strip().rpartition("\n")[2]
                refused = f"{self._name!r} can not move to {addresses().get(share.machine)}: {why}"
                background_failures.report(self._spec.origin, MOVE_JOB, EnvironmentProblem(refused))
                return False
        return len(new) == len(others)  # else an actor of an earlier try still had the name

    def _actors(self, kind: str, without: MachineShares) -> list[Any]:
        """The actors of a kind, but for those of these shares."""
        each, hosts = self._spec.replicas if kind == "replica" else 1, {share.host for share in without}
        found = actors_of(self._name, rf"/{kind}-\d+")
        return [actor for name, actor in found.items() if int(name.rpartition("-")[2]) // each not in hosts]

    def _dismiss(self) -> None:
        """End the actors of machines that the object has left. Then Ray can end a drained one."""
        memories, replicas = (self._actors(kind, without=self.shares) for kind in ("memory", "replica"))
        if asked := [host.vacate.remote(self.shares, self.memories) for host in memories]:
            ray.wait(asked, num_returns=len(asked), timeout=ENDED)
            if replicas and draining():
                time.sleep(GRACE)
        for actor in (*replicas, *memories):
            ray.kill(actor)


def end(name: str) -> None:
    """End the actors of an object, with the memories that they have, but for the one that it is found by."""
    # A replica that is still beginning would complain that its memories are gone.
    for kind, last in ("replica", "replicas"), ("memory", "stop"):
        ending = list(actors_of(name, rf"/{kind}-\d+").values())
        if ending:  # some may be on a machine that is lost
            ray.wait([getattr(actor, last).remote() for actor in ending], num_returns=len(ending), timeout=ENDED)
        for actor in ending:
            ray.kill(actor)
