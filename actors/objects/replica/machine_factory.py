"""Builds the state machine that a replica runs from the actor's spec."""

from __future__ import annotations

import os
import time
from collections.abc import Callable

from rayrdma.actors.objects.code.importer import USERS, Modules, ObjectModules, loading, pool_loading
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import NO_STATE, OtherCode
from rayrdma.replication.pools.members import Notes
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.atomic import AtomicMachine
from rayrdma.version import FORMAT, VERSION


def build_machine(
    spec: ObjectSpec, modules: Modules, signalled: Callable[[], bool] = lambda: True, notes: Notes | None = None
) -> ObjectMachine | Pool:
    """Return a state machine that holds the actor's initial state.

    A process that runs the user's own modules cannot load the versions of the class from before an upgrade. If the
    actor has been upgraded, such a process gets a state machine without a state, and its replica starts from a
    snapshot.

    Args:
        spec: the spec of the actor or pool.
        modules: where this process imports the actor's class from.
        signalled: returns whether a signal, such as Ctrl-C, can interrupt the current thread.
        notes: where a pool records which member is running, for the watchdog.
    Raises:
        OtherCode: this process cannot run the actor's version of its class or of rayrdma.
        UsageError: a user's process tries to join a pool.
    """
    if spec.format != FORMAT:
        raise OtherCode(
            f"process {os.getpid()} cannot run a replica: its rayrdma {VERSION} uses a different format than the "
            "actor; install the version of rayrdma that created the actor"
        )
    if spec.is_pool:
        if not isinstance(modules, ObjectModules):
            raise UsageError("a pool cannot be joined; join one of its actors instead")
        pool = Pool(pool_loading(modules), signalled, notes, time.monotonic_ns)
        pool.restore(spec.first)
        return pool
    load = loading(modules, spec.code)
    machine = (AtomicMachine if spec.atomic else ObjectMachine)(None, signalled, load, NO_STATE)
    machine.vetted = True  # the initial state has been pickled before, and checking that again is slow if it is large
    try:
        if modules is USERS and spec.present != spec.code:
            load(ENCODE(spec.present))
        else:
            load(b"")  # loading the class first gives the clearest error if a module is missing
            machine.restore(spec.first)
        return machine
    except OtherCode:
        raise
    except Exception as error:
        raise OtherCode(
            f"process {os.getpid()} cannot run a replica, because it cannot load the actor's class ({error}); "
            "install the class's dependencies on that node, then kill the process so that it restarts"
        ) from error
