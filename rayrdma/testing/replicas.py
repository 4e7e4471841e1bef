"""The replicas of a simulation, and checks for the bugs in a user's class that no caller would notice."""

from __future__ import annotations

import contextlib
import math
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Any

from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.executor.commands import COSTLY_CHECK_BYTES
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.replica.poll_interval import MAX_FOLLOWER_POLL_S
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.framework.storage.paths import storage_path_of
from rayrdma.model.errors import UsageError
from rayrdma.testing.world.kernel import Process
from rayrdma.testing.world.world import World

CATCH_UP_POLL_S, CATCH_UP_TIMEOUT_S = 0.05, 1.2 * MAX_FOLLOWER_POLL_S
DIGEST_TIMEOUT_S = 0.001


class Replicas:
    """Records every replica that starts.

    Attributes:
        storage_paths: the storage paths of all actors so far, in the order of their first use.
        killed_at: when each log has last lost the process of a replica, by instance id.
    """

    def __init__(self, world: World) -> None:
        self._kernel = world.kernel
        self._all: list[tuple[Process, ReplicaSupervisor]] = []
        self.storage_paths: dict[str, None] = {}
        self.killed_at: dict[str, float] = {}
        initialize = ReplicaSupervisor.__init__

        def record(replica: ReplicaSupervisor, *args: Any, **kwargs: Any) -> None:
            initialize(replica, *args, **kwargs)
            self._all.append((self._kernel.process, replica))
            log = replica.spec.birth
            self._kernel.process.on_exit.append(lambda: self.killed_at.update({log: self._kernel.now}))
            if (storage := replica.spec.storage) is not None:
                self.storage_paths[storage_path_of(storage.place)] = None

        world.linker.patch(ReplicaSupervisor, "__init__", record)

    def __iter__(self) -> Iterator[tuple[Process, ReplicaSupervisor]]:
        """Iterate over the replicas that are alive, each with its process."""
        self._all = [each for each in self._all if each[0].alive and not each[1].stopped.is_set()]
        return iter(self._all)

    def have_messages(self) -> bool:
        """Return whether any actor has an undelivered message or a timer, also one of a coroutine."""
        machines = [replica.incarnation.machine for _, replica in self if replica.incarnation.running]
        if any(isinstance(machine, CoroutineMachine) and machine.next_due_ns < math.inf for machine in machines):
            return True
        return any(outbox.pending_count for machine in machines for outbox in machine.outboxes.values())

    def catch_up(self) -> None:
        """Wait briefly for one follower of each actor to start, and to apply its leader's calls and audits."""
        deadline = self._kernel.now + CATCH_UP_TIMEOUT_S
        while self._kernel.now < deadline:
            running = [replica for _, replica in self if replica.incarnation.running]
            counts = Counter(map(_position, running))
            leaders = [replica for replica in running if replica.is_leader and _has_user_code(replica)]
            is_applied = all(counts[_position(leader)] >= min(2, leader.spec.replicas) for leader in leaders)
            if is_applied and not any(map(is_checking, leaders)):
                return
            self._kernel.sleep(CATCH_UP_POLL_S)

    def check_agreement(self) -> None:
        """Raise UsageError if a follower has applied the same calls as its leader, but has a different state.

        A difference does not count if the framework has found it or is about to, because the follower is then repaired.
        """
        kernel, digests, led = self._kernel, dict[tuple[object, str], set[int]](), set[tuple[object, str]]()

        def collect(replica: ReplicaSupervisor) -> None:
            # The framework itself reports a state that cannot be loaded or hashed.
            with replica.lock, contextlib.suppress(Exception):
                for name, digest in _digests(replica) if replica.incarnation.running else ():
                    digests.setdefault(key := (_position(replica), name), set()).add(digest)
                    led.update([key] * replica.is_leader)

        # Hashing runs the user's code, so it must happen in the replica's own process.
        fibers = [kernel.spawn(process, partial(collect, replica), "comparison") for process, replica in self]
        for fiber in fibers:
            if not fiber.done:
                kernel.wait((fiber.finished,), DIGEST_TIMEOUT_S, "a replica's digest")
        for name in sorted(key[1] for key in led if len(digests[key]) > 1):
            raise UsageError(
                f"the replicas of {name} have different states; do not change the state in a read, and move "
                "what is not deterministic into a @rayrdma.step"
            )


def is_checking(leader: ReplicaSupervisor) -> bool:
    """Return whether a leader's latest calls are about to be committed, verified or audited."""
    executor, state = leader.incarnation.executor, leader.incarnation.replica.state
    if state.uncommitted is not None or executor.unverified:
        return True
    # Measuring a stand-alone actor runs the user's code, which only its own process may do. Use the estimate instead.
    if not leader.spec.is_pool and executor.size >= COSTLY_CHECK_BYTES:
        return False
    is_digesting = executor._deferred_digest is not None or executor._comparison is not None
    return is_digesting or any(_awaits_audit(executor, actor) for actor in executor._unaudited)


def _awaits_audit(executor: Executor, actor: str) -> bool:
    is_changed = actor in executor._unaudited and bool(executor.is_user_actor(actor))
    return is_changed and executor.is_below((actor,), COSTLY_CHECK_BYTES)


def _position(replica: ReplicaSupervisor) -> tuple[str, int]:
    return replica.spec.birth, replica.incarnation.replica.state.applied


def _has_user_code(replica: ReplicaSupervisor) -> bool:
    machine = replica.incarnation.machine
    return not isinstance(machine, Pool) or any(record.watched for record in machine.records.values())


def _digests(replica: ReplicaSupervisor) -> Iterator[tuple[str, int]]:
    """Yield a description and the digest of each of the user's actors whose state in a replica is settled."""
    incarnation, spec = replica.incarnation, replica.spec
    machine, executor = incarnation.machine, incarnation.executor

    def is_settled(actor: str) -> bool:
        is_unaudited = replica.is_leader and _awaits_audit(executor, actor)
        is_comparing = executor._comparison is not None and executor._comparison.own.actor == actor
        return not (
            is_unaudited or is_comparing or executor._is_digesting(actor) or actor in executor.verifier.differences
        )

    if incarnation.replica.state.uncommitted is not None:
        return
    if not isinstance(machine, Pool):
        if is_settled(""):
            yield spec.kind if spec.storage is None else f"{spec.storage.name!r} ({spec.kind})", machine.digest()
        return
    for actor_id, member in list(machine.loaded.items()):
        record = member.record
        if record.watched and not record.leaves and actor_id not in machine.markers.suspects and is_settled(actor_id):
            yield f"{record.name!r} ({record.kind})", member.digest()
