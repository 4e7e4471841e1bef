"""The machines that share an object. When one is lost, the log moves to new memories on others."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError

from rayrdma.actors.machines import actors_of, addresses, first_machines, machines_with, on
from rayrdma.actors.objects.log_client import LogClient
from rayrdma.actors.objects.log_folder import MachineShare, MachineShares
from rayrdma.actors.objects.memory_host import ObjectMemoryActor
from rayrdma.actors.objects.object_spec import ObjectSpec
from rayrdma.clusters.needs import ANY, Needs
from rayrdma.model.errors import UsageError
from rayrdma.model.quorums import majority
from rayrdma.replication.entries import Configure, MemorySet

TICK = 0.02
"""Seconds between two looks whether the memories that the log moves to have a snapshot."""
ENDED = 5.0
"""Seconds that the actors of an object have to end in order. Who does not answer is on a machine that is lost."""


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
        self._untidy = True
        self.memories, self.shares = self._present() or self._begin()

    def _present(self) -> tuple[MemorySet, MachineShares] | None:
        """What the first actor says that answers; None: nobody has said anything yet."""
        asked = [host.present.remote() for host in actors_of(self._name, r"/memory-\d+").values()]
        while asked:
            (first, *_), asked = ray.wait(asked)
            with contextlib.suppress(RayActorError, ActorUnschedulableError):
                if (present := ray.get(first)) is not None:
                    return present  # type: ignore[no-any-return]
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
        here = addresses()
        hosts = [self._host(share.host, share.machine) for share in shares if share.machine in here]
        return ray.get([getattr(host, method).remote(*args) for host in hosts])  # type: ignore[no-any-return]

    def left(self) -> int:
        """How many of the memories are on machines that live."""
        here = addresses()
        return sum(len(share.memories) for share in self.shares if share.machine in here)

    def lose(self) -> None:
        """Say on the machines that live that too many are lost."""
        self._on(self.shares, "lose")

    def mend(self, client: LogClient) -> bool:
        """Go on without machines that are lost, and on others that there are instead: whether there was need to.

        It can be begun again after any step, also by another one of these: a machine keeps what it was told first.
        """
        here, spec = addresses(), self._spec
        kept = [share for share in self.shares if share.machine in here]
        used = {share.machine for share in kept}
        unused = (machine for machine in machines_with(spec.needs) if machine not in used)
        others = list(itertools.islice(unused, len(spec.machines) - len(kept)))
        first = self.memories.memories[-1] + 1
        begun = next(filter(None, self._on(kept, "shares", first)), None)
        if len(kept) == len(self.shares) and not others and begun is None:
            if self._untidy:  # by now all processes have seen that the log has moved
                self._on(kept, "tidy")
                self._untidy = False
            return False
        shares = begun or self._divide(first, kept, others)
        if any(taken != shares for taken in self._on(shares, "take", shares)):
            return False
        numbers = tuple(range(first, first + spec.memories))
        memories: MemorySet = client.ask(Configure(self.memories.base, numbers))
        while sum(self._on(shares, "covers", memories)) < majority(spec.memories):
            time.sleep(TICK)
        # Now a process can begin there, and needs the others no more.
        self._on(shares, "settle", memories)
        self.memories, self.shares, self._untidy = memories, shares, True
        return True


def end(name: str) -> None:
    """End the actors of an object, with the memories that they have, but for the one that it is found by."""
    # A replica that is still beginning would complain that its memories are gone.
    for kind, last in ("replica", "replicas"), ("memory", "stop"):
        ending = list(actors_of(name, rf"/{kind}-\d+").values())
        if ending:  # some may be on a machine that is lost
            ray.wait([getattr(actor, last).remote() for actor in ending], num_returns=len(ending), timeout=ENDED)
        for actor in ending:
            ray.kill(actor)
