"""Dry-runs an upgrade on a copy of an actor's state, in a subprocess that imports only what the upgrade needs."""

from __future__ import annotations

from functools import partial

from rayrdma.framework.code.bundle import ClassCode
from rayrdma.framework.code.importer import BundleImporter, make_class_loader
from rayrdma.framework.common.subprocess_call import call_in_subprocess
from rayrdma.framework.core.consensus.interface import NO_STATE, UPGRADE, Moment
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.serde.calls import pack_exception
from rayrdma.framework.core.serde.conversion import migrating_through
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.watch.guard import guard_copies
from rayrdma.framework.watch.migration import migrate_without_effects
from rayrdma.model.errors import UsageError
from rayrdma.version import FORMAT

DRY_RUN_MOMENT = Moment(1, 1, key=b"dry run", format=FORMAT)
"""The log timestamp and seed behind the clock and randomness in a dry run. They are fixed, so that dry runs are
comparable.
"""


def dry_run_upgrade(
    first: ClassCode, arguments: bytes, state: bytes, timeout: float, name: str = ""
) -> int | bytes | str:
    """Dry-run an upgrade in a subprocess.

    Args:
        first: the version of the class that the actor was created with.
        arguments: the packed arguments of the `UPGRADE` command.
        state: a snapshot of the actor.
        timeout: the maximum duration in seconds.
        name: the actor's full name.
    Returns:
        The digest of the upgraded state (int), the exception that the upgrade raised, encoded as a call's response
        (bytes), or the reason why the dry run failed (str).
    """
    try:
        return call_in_subprocess(partial(_run_upgrade, first, arguments, state, name), timeout)
    except TimeoutError:
        return f"it did not finish within {timeout:g} seconds; pass a longer timeout"


def _run_upgrade(first: ClassCode, arguments: bytes, state: bytes, name: str) -> int | bytes | str:
    guard_copies()
    load_version = make_class_loader(BundleImporter(name), first)
    machine = CoroutineMachine(None, load=load_version, version=NO_STATE)
    machine.restore(state)
    try:
        with migrating_through(migrate_without_effects):
            outcome = machine.try_upgrade(arguments, DRY_RUN_MOMENT)
    except UsageError as error:
        return pack_exception(error)
    if not isinstance(outcome, int):
        response: bytes = load(outcome)[0][0]
        return response
    machine.call(UPGRADE, arguments, DRY_RUN_MOMENT)
    return outcome
