"""Builds the state machine that a replica runs from the actor's spec."""

from __future__ import annotations

import os
from collections.abc import Callable

from rayrdma.framework.code.importer import (
    USER_PROCESS_MODULES,
    BundleImporter,
    Modules,
    make_class_loader,
    make_pool_class_loader,
)
from rayrdma.framework.common.cpu_wait import CpuWaitClock
from rayrdma.framework.core.consensus.interface import NO_STATE, CodeUnavailable
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.identity import identity_of
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.watch.guard import guard_copies
from rayrdma.framework.watch.migration import migrate_without_effects
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.system.steady_clock import monotonic_ns
from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.blobs.bundle import moved_into
from rayrdma.version import FORMAT, VERSION


def build_machine(
    spec: ActorSpec,
    modules: Modules,
    signalled: Callable[[], bool] = lambda: True,
    notes: ExecutionMarkers | None = None,
    blobs: BlobFiles | None = None,
) -> ActorMachine | Pool:
    """Return a state machine that holds the actor's initial state.

    A process that runs the user's own modules cannot load the versions of the class from before an upgrade. If the
    actor has been upgraded, such a process gets a state machine without a state, and its replica starts from a
    snapshot.

    Args:
        modules: where this process imports the actor's class from.
        signalled: returns whether a signal, such as Ctrl-C, can interrupt the current thread.
        notes: where a pool records which pooled actor is running, so that a crash or hang can be blamed on it.
        blobs: where the replicas of this node share the large values in a restored state.
    Raises:
        CodeUnavailable: this process cannot run the actor's version of its class or of rayrdma.
        UsageError: a user's process tries to join a pool.
    """
    if spec.format != FORMAT:
        raise CodeUnavailable(
            f"process {os.getpid()} cannot run a replica: its rayrdma {VERSION} uses a different format than the "
            "actor; install the version of rayrdma that created the actor"
        )
    guard_copies()
    Execution.check_migration = migrate_without_effects
    first = spec.first if blobs is None else moved_into(spec.first, blobs.put)
    if spec.is_pool:
        if not isinstance(modules, BundleImporter):
            raise UsageError("a pool cannot be joined; join one of its actors instead")
        pool = Pool(make_pool_class_loader(modules), signalled, notes, monotonic_ns)
        pool.cpu_wait_clock = CpuWaitClock(os.getpid()).read_ns
        pool.restore(first)
        return pool
    load = make_class_loader(modules, spec.code)
    machine = (AtomicMachine if spec.atomic else CoroutineMachine)(None, signalled, load, NO_STATE)
    machine.identity = identity_of(spec.origin, spec.name, spec.namespace)
    # The initial state is known to be picklable, and checking that again is slow if the state is large.
    machine.arguments_checked = True
    try:
        if modules is USER_PROCESS_MODULES and spec.present != spec.code:
            load(ENCODE(spec.present))
        else:
            load(b"")  # loading the class first gives the clearest error if a module is missing
            machine.restore(first)
        return machine
    except CodeUnavailable:
        raise
    except Exception as error:
        raise CodeUnavailable(
            f"process {os.getpid()} cannot run a replica, because it cannot load the actor's class ({error}); "
            "install the class's dependencies on that node, then kill the process so that it restarts"
        ) from error
