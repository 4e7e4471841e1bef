"""Groups: actors, tasks or drivers of one's own are the processes that agree.

    group = rayrdma.Group("trainers", processes=3)
    me = group.join(rank)                                    # inside each of them
    best = me.agree("best/7", checkpoint)                    # the same at all of them
    decision = me.run(ProtectedMemoryPaxos, "my proposal")   # any protocol, also one's own

They go on while one of them lives, and a majority of the memories.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import cloudpickle

from rayrdma.actors.objects.api.joined import Joined
from rayrdma.actors.objects.code.bundle import code_of
from rayrdma.actors.objects.directory.create import make_alone
from rayrdma.actors.objects.directory.namespaces import split
from rayrdma.actors.objects.hosting.placement import choose
from rayrdma.actors.objects.persistence.storage_config import expect_folder, storage_of
from rayrdma.actors.objects.primitives.collections import Agreements
from rayrdma.actors.objects.primitives.group_registers import StoredGroup, in_log, on_memories
from rayrdma.actors.objects.primitives.ranks import Ranks
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.replica.runner import LocalReplica
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.actors.objects.spec.limits import NO_LIMIT, shape_for
from rayrdma.actors.objects.spec.names import full_name
from rayrdma.actors.ray_support.nodes import first_machines
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region, Value


class Group:
    """Get the group of this name, or make it. It lasts until it is stopped.

    Args:
        processes: how many there are, of ranks 0 to ``processes`` - 1.
        memories: of which a minority may crash.
        regions: of registers of one's own on each memory, for `Membership.process`.
        machines: that share the memories, as for `rayrdma.replicated`. If there are several, all that Ray has by then
            can have processes; else the one where the group is made.
        namespace: of the name; None: that of this job, if it has one.
        storage_path: where what it agrees on outlives its Ray, as for `rayrdma.replicated`.
        store_registers: whether its registers do, too. Each operation then takes as long as a call that is stored.
    Raises:
        UsageError: a region has a name that is taken; there is such a group, and it has other numbers; or there are too
            few machines.
    """

    def __init__(
        self,
        name: str,
        processes: int = 3,
        memories: int = 3,
        regions: Sequence[Region] = (),
        machines: int | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        store_registers: bool = False,
    ) -> None:
        expect_folder(storage_path)
        space, name = split(name, namespace)
        places = choose(memories, machines)
        if len(places) > 1:
            places = tuple(dict.fromkeys((*places, *first_machines())))
        ranks = Ranks(processes, len(places))
        storage = storage_of(full_name(space, name), storage_path)
        state, methods = Agreements(), {"agree": False, "forget": False}
        if store_registers:
            if storage is None:
                raise UsageError("registers are stored where the group is: give it a storage_path")
            state, methods = StoredGroup(memories, tuple(regions)), methods | {"look": True, "operate": False}
        code = code_of(type(state), methods, state)
        spec = ObjectSpec(
            f"group of {processes} processes and {memories}{' stored' * store_registers} memories",
            code.methods,
            cloudpickle.dumps(state),
            replicas=0,
            memories=memories,
            shape=shape_for(NO_LIMIT),
            machines=places,
            processes=processes * len(places),
            regions=() if store_registers else tuple(map(ranks.region, regions)),
            code=code,
            present=code,
            storage=storage,
            namespace=space,
        )
        self._info = make_alone(name, spec, get_if_exists=True, meant_to_end=storage_path == "")
        self._ranks = Ranks(processes, len(self._info.spec.machines))

    def join(self, rank: int) -> Membership:
        """Become a process of it. One that was killed comes back under its rank.

        Raises:
            UsageError: there is no such rank.
            EnvironmentProblem: another process that lives has it on this machine, or the group is not here.
        """
        if not 0 <= rank < self._ranks.count:
            raise UsageError(f"there is no rank {rank} in a {self._info.spec.kind}")
        return Membership(self._info, self._ranks, rank)

    def stop(self) -> None:
        """End it for all, with everything that it has agreed on."""
        self._info.stop()


class Membership:
    """A process of a group, in the actor, task or driver that it was made in, as long as that lives.

    Attributes:
        process: operations on registers, as a protocol's `Process` has them. Each has taken effect when it returns, and
            returns its outcome.
    """

    def __init__(self, info: ObjectInfo, ranks: Ranks, rank: int) -> None:
        self.rank, self._ranks = rank, ranks
        self._spec = spec = info.spec_to_begin()
        self._folder = folder = info.folder()
        self._watching: list[Callable[[int], None]] = []
        claim_id = partial(folder.membership.claim_id, process=folder.membership.ids[rank])
        self._replica = LocalReplica(folder, spec, claim_id, spec.regions, self._elected)
        self._joined = Joined(info.name, folder, spec, self._replica)
        stored = "operate" in spec.reads
        self.process = in_log(self._joined, rank) if stored else on_memories(self._replica, ranks)

    def agree(self, name: str, value: Any) -> Any:
        """Propose ``value``: what the group agrees on under this name. Any value that can be pickled will do."""
        return self._joined.agree(name, value)

    def forget(self, name: str) -> None:
        """Make room for more: nobody will ask for this name any more."""
        self._joined.forget(name)

    def leader(self) -> int:
        """The rank that the failure detector Omega names: after some time the same at all, and of one that lives."""
        return self._ranks.of(self._replica.leader)

    def on_leader_change(self, callback: Callable[[int], None]) -> None:
        """Have ``callback`` called with every new leader, on a thread that must not be kept long."""
        self._watching.append(callback)

    def _elected(self, leader: int) -> None:
        for callback in self._watching:
            callback(self._ranks.of(leader))

    def run(self, protocol: type[Protocol], value: Value, name: str = "", timeout: float = 60.0) -> Value:
        """Run an agreement protocol with the others that do so, and return what it decides.

        Args:
            name: of this run; the same at all, and never used twice for the same protocol.
            timeout: in seconds.
        Raises:
            UsageError: the group is on several machines.
            EnvironmentProblem: it has not decided by then; the message says what it waits for.
        """
        if self._ranks.machines > 1:
            raise UsageError("a group on several machines runs no protocols yet; make it with machines=1")
        from rayrdma.actors.laboratory.group_run import GroupRun  # the laboratory is loaded by who uses it

        count, memories = self._ranks.count, self._spec.memories
        return GroupRun(self._folder.path, count, memories, self.rank, protocol, name).decide(value, timeout)
