"""An upgrade that is tried on a copy of the object, in a process of its own, which loads no more than that takes."""

from __future__ import annotations

import sys
from functools import partial

from rayrdma.actors.objects.code.bundle import ClassCode
from rayrdma.actors.objects.code.importer import ObjectModules, loading
from rayrdma.actors.objects.common.subprocess_call import elsewhere
from rayrdma.replication.consensus.interface import NO_STATE, UPGRADE, Moment
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.serde.conversion import lacking_field
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.actor_machine import ObjectMachine

TRIED = Moment(1, 1)
"""When it is tried, for `now` and `random`."""


def try_upgrade(first: ClassCode, version: bytes, state: bytes, timeout: float) -> int | bytes | str:
    """The digest of the new state, the exception as an answer to a call, or why there is neither.

    Args:
        first: the version that the object was made with.
        version: the new one, as `UPGRADE` takes it.
        state: a snapshot of the object.
        timeout: the most seconds that it may take.
    """
    try:
        return elsewhere(partial(_try, first, version, state), timeout)
    except TimeoutError:
        return f"it has not ended after {timeout:g} seconds"


def _try(first: ClassCode, version: bytes, state: bytes) -> int | bytes | str:
    load_version = loading(ObjectModules(), first)

    def without_ray(version: bytes) -> type:
        kind = load_version(version)
        if "ray" in sys.modules:  # else the first call would look for a Ray, or start one
            from rayrdma.actors.objects.code.ray_guard import refuse_effects

            refuse_effects()
        return kind

    machine = ObjectMachine(None, load=without_ray, version=NO_STATE)
    machine.restore(state)
    outcome = machine.try_upgrade(pack((version,)), TRIED)
    if not isinstance(outcome, int):
        answer: bytes = load(outcome)[0][0]
        return answer
    machine.call(UPGRADE, pack((version,)), TRIED)
    return lacking_field(machine.value) or outcome
