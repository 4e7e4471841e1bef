"""Consensus groups whose processes are the user's own Ray actors, tasks or drivers.

    group = rayrdma.Group("trainers", processes=3)
    me = group.join(rank)                                    # in each participant
    best = me.agree("best/7", checkpoint)                    # returns the same value to all of them
    decision = me.run(ProtectedMemoryPaxos, "my proposal")   # runs any protocol, including your own

A group stays available while one participant and a majority of its memories survive. A *memory* is a passive server
that holds a copy of the group's log and registers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import cloudpickle

from rayrdma.framework.api.joined import Joined
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.directory.create import create_stand_alone
from rayrdma.framework.directory.existing import check_not_constructing
from rayrdma.framework.directory.history import protect_history
from rayrdma.framework.directory.killing import end_actor, keeps_data
from rayrdma.framework.directory.namespaces import resolve_namespace
from rayrdma.framework.hosting.placement import choose_nodes
from rayrdma.framework.node.transport import Transport, require_transport, validated_transport
from rayrdma.framework.persistence.storage_config import check_storage_path, resolve_storage
from rayrdma.framework.primitives.collections import Agreements
from rayrdma.framework.primitives.group_checks import check_not_awaited, check_permission, require_memory
from rayrdma.framework.primitives.group_registers import (
    StoredGroup,
    log_backed_registers,
    memory_backed_registers,
)
from rayrdma.framework.primitives.ranks import Ranks
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.framework.spec.names import full_name
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Region, Value
from rayrdma.system.ray_support.nodes import first_nodes


class Group:
    """A consensus group that your own Ray actors, tasks or drivers `join` by rank.

    The constructor finds the group with this name, or creates it. The group exists until it is stopped.

    Args:
        name: the name under which every participant finds the group.
        processes: the number of participants. Their ranks are 0 to ``processes`` - 1.
        memories: the number of memories, each of which holds a copy of the group's log and its own set of registers.
            The group stays available while a majority of them survive.
        regions: regions of registers to create on each memory, for use through `Membership.process`.
        machines: the number of nodes to spread the memories over. None chooses as `rayrdma.replicated` does. With
            several, participants can run on any node that the cluster has when the group is created. With one, they
            must run on the node that creates the group.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which agreed values are stored, so that they outlive the cluster. None
            uses the job's default (see `rayrdma.init`), and an empty string turns storage off.
        store_registers: if True, the registers are stored too. Each register operation then takes as long as a call to
            a stored actor.
        transport: how the participants reach the memories, as for `rayrdma.replicated`.
    Raises:
        UsageError: a region's name is in use, or its permission names an unknown rank; the group exists with a
            different number of processes or memories; the cluster has too few nodes; or ``store_registers`` is set
            without a storage path.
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
        transport: Transport = "auto",
    ) -> None:
        validated_transport(transport)
        check_storage_path(storage_path)
        space, name = resolve_namespace(name, namespace)
        check_not_constructing(full_name(space, name))
        nodes = choose_nodes(full_name(space, name), memories, machines)
        if len(nodes) > 1:
            nodes = tuple(dict.fromkeys((*nodes, *first_nodes())))
        ranks = Ranks(processes, len(nodes))
        for region in regions:
            check_permission(region.permission, processes)
        storage = resolve_storage(full_name(space, name), storage_path)
        state, methods = Agreements(), {"agree": False, "forget": False}
        if store_registers:
            if storage is None:
                raise UsageError("store_registers=True needs a stored group. Pass storage_path=.")
            state, methods = StoredGroup(memories, tuple(regions)), methods | {"look": True, "operate": False}
        code = bundle_class(type(state), methods, state)
        spec = ActorSpec(
            f"group of {processes} processes and {memories}{' stored' * store_registers} memories",
            code.methods,
            cloudpickle.dumps(state),
            replicas=0,
            memories=memories,
            shape=shape_for(NO_LIMIT),
            machines=nodes,
            processes=processes * len(nodes),
            regions=() if store_registers else tuple(map(ranks.region, regions)),
            code=code,
            present=code,
            storage=storage,
            namespace=space,
            transport=transport,
        )
        self._info = create_stand_alone(name, spec, get_if_exists=True, meant_to_end=storage_path == "")
        require_transport(self._info.name, self._info.spec.transport, transport)
        self._ranks = Ranks(processes, len(self._info.spec.machines))

    def join(self, rank: int) -> Membership:
        """Join the group as a participant, and return this process's `Membership`.

        Args:
            rank: the participant's number, from 0 to ``processes`` - 1. After a participant is killed, its replacement
                joins with the same rank.
        Raises:
            UsageError: the rank is out of range.
            EnvironmentProblem: a live process on this node already has the rank, or the group does not run on this
                node.
        """
        if not 0 <= rank < self._ranks.count:
            raise UsageError(
                f"there is no rank {rank} in a {self._info.spec.kind}. Use a rank from 0 to {self._ranks.count - 1}."
            )
        return Membership(self._info, self._ranks, rank)

    def crash_memory(self, memory: int) -> None:
        """Crash a memory for all participants. It is never repaired, and every later operation on it raises an error.

        Args:
            memory: the memory's number, from 0 to ``memories`` - 1. If it has already crashed, nothing changes.
        Raises:
            UsageError: there is no such memory; no majority of the memories would survive; or the group is stored,
                spans several nodes or uses verbs.
        """
        check_not_awaited("crash_memory")
        spec = self._info.spec
        memory = require_memory(memory, spec.memories)
        if spec.storage is not None:
            raise UsageError('a restore would bring a crashed memory back; create the group with storage_path=""')
        if spec.has_memory_actors:
            raise UsageError('only shared memory can be crashed; create the group with machines=1, transport="auto"')
        self._info.follow()  # raises if the group was stopped
        directory = self._info.log_directory()
        if spec.memories - len({memory, *directory.segments.crashed()}) < majority(spec.memories):
            raise UsageError(
                f"crashing memory {memory} would leave fewer than {majority(spec.memories)} of {spec.memories} "
                f"memories, which the group's own log needs; create the group with memories={spec.memories + 2}"
            )
        directory.segments.crash(memory)
        # Another participant may have crashed a memory since the check. Calls must then fail instead of waiting.
        if spec.memories - len(directory.segments.crashed()) < majority(spec.memories):
            directory.mark_majority_lost()

    def stop(self, *, delete: bool | None = None, keep_history: bool = False) -> None:
        """Stop the group for all participants, and discard everything that it has agreed on.

        Args:
            delete: whether to delete a stored group's data, as in `Handle.stop`.
            keep_history: as in `Handle.stop`.
        """
        if keeps_data(self._info, delete, keep_history):
            return end_actor(self._info)
        if keep_history:
            protect_history(self._info)
        return self._info.stop()


class Membership:
    """One participant's access to a group, returned by `Group.join`.

    It is valid only in the process that joined, and lasts as long as that process.

    Attributes:
        rank: this participant's rank.
        process: provides the register operations of `Process`, such as ``read`` and ``write``, as blocking methods.
            Each returns its outcome after it has taken effect.
    """

    def __init__(self, info: ActorRef, ranks: Ranks, rank: int) -> None:
        self.rank, self._ranks = rank, ranks
        self._spec = spec = info.fetch_full_spec()
        self._folder = log_directory = info.log_directory()
        self._leader_callbacks: list[Callable[[int], None]] = []
        claim_id = partial(log_directory.membership.claim_id, process=log_directory.membership.ids[rank])
        self._replica = LocalReplica(log_directory, spec, claim_id, self._notify_leader_change)
        self._joined = Joined(info.name, log_directory, spec, self._replica)
        if "operate" in spec.reads:  # the group has store_registers=True
            self.process = log_backed_registers(self._joined, rank, ranks, self._replica.state)
        else:
            self.process = memory_backed_registers(self._replica, ranks, spec)

    def agree(self, name: str, value: Any) -> Any:
        """Propose a value, and return the one that the group agrees on. All participants get the same result.

        Args:
            name: identifies the decision.
            value: the proposal. It can be any picklable value.
        """
        return self._joined.agree(name, value)

    def forget(self, name: str) -> None:
        """Delete an agreed value to free its memory. A later `agree` under this name starts a new decision.

        Args:
            name: identifies the decision. An unknown name is ignored.
        """
        self._joined.forget(name)

    def leader(self) -> int:
        """Return the rank of the current leader, according to the failure detector Omega.

        Participants may disagree for a while, but eventually all of them get the same rank, and it is that of a live
        participant.
        """
        return self._ranks.rank_of(self._replica.leader)

    def on_leader_change(self, callback: Callable[[int], None]) -> None:
        """Register a callback for changes of the leader.

        Args:
            callback: receives the rank of each new leader. It runs on a background thread that the group needs, so it
                must return quickly.
        """
        self._leader_callbacks.append(callback)

    def _notify_leader_change(self, leader: int) -> None:
        for callback in self._leader_callbacks:
            callback(self._ranks.rank_of(leader))

    def run(self, protocol: type[Protocol], value: Value, name: str = "", timeout: float = 60.0) -> Value:
        """Run a consensus protocol with the other participants that call `run`, and return the decided value.

        Args:
            protocol: the `Protocol` subclass to run.
            value: this participant's proposal.
            name: identifies the run. All participants must pass the same name, and a name must not be reused with the
                same protocol.
            timeout: the maximum seconds to wait for a decision.
        Raises:
            UsageError: the group spans several nodes, or one of its memories has crashed.
            EnvironmentProblem: there is no decision within ``timeout``. The message says what the protocol is waiting
                for.
        """
        if self._ranks.machines > 1:
            raise UsageError("run() does not support a group on several nodes. Create the group with machines=1.")
        if crashed := self._folder.segments.crashed():  # a run has memories of its own, so it would revive this one
            raise UsageError(
                f"run() cannot use a group whose memory {crashed[0]} has crashed. Create a new group, or run an "
                f"Experiment with faults=[Crash(memory={crashed[0]})]."
            )
        # Imported here, so that programs that never run a protocol do not load the laboratory.
        from rayrdma.actors.group_run import GroupRun

        count, memories = self._ranks.count, self._spec.memories
        return GroupRun(self._folder.path, count, memories, self.rank, protocol, name).decide(value, timeout)
