"""Chooses the executor for a state machine."""

from __future__ import annotations

from typing import Any

from rayrdma.framework.core.consensus.entries import MemorySet
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.executor.auditor import BACKGROUND_BYTES_PER_S, BACKGROUND_TIMEOUT_S, Host
from rayrdma.framework.core.executor.coroutines import CoroutineExecutor
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.framework.core.executor.pooled import PoolExecutor
from rayrdma.framework.core.executor.stand_alone import StandAloneExecutor
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.state_machine.atomic import AtomicMachine

NO_HOST = Host()


def create_sessions(
    machine: Any, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int, host: Host = NO_HOST
) -> Executor:
    """Return new sessions for a pool or for an `ActorMachine`. The other parameters are those of `Sessions`."""
    if isinstance(machine, Pool):
        return PoolExecutor(machine, max_sessions, memories, cache_bytes, eviction_slots, host)
    if (fork := host.fork) is not None:
        machine.fork = lambda function, size: fork(function, BACKGROUND_TIMEOUT_S + size / BACKGROUND_BYTES_PER_S)
    if isinstance(machine, CoroutineMachine):
        return CoroutineExecutor(machine, max_sessions, memories, cache_bytes, eviction_slots, host)
    executor = StandAloneExecutor(machine, max_sessions, memories, cache_bytes, eviction_slots, host)
    if isinstance(machine, AtomicMachine):
        machine.clock = host.clock
        machine.has_unfit_methods = lambda: bool(executor.findings)
    return executor
