"""Selects the code and the namespace of an actor's calls to Ray.

Rule:
    D2  A call imports the shipped modules of the actor's version that made it, and everything else from the job. It
        uses the actor's namespace. Its result is loaded with the actor's present version.

A *sender* is the id of a pooled actor, or empty for a stand-alone one.

Threads and locks: the caller holds the replica's lock, because all threads share `sys.modules`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial

import ray
from msgspec.structs import replace

from rayrdma.framework.code.bundle import NO_CODE, ClassCode, read_code
from rayrdma.framework.code.data_files import accepting
from rayrdma.framework.code.importer import MAX_CACHED_CLASSES, BundleImporter, Modules
from rayrdma.framework.code.worker_setup import export_worker_setup
from rayrdma.framework.core.consensus.interface import NO_STATE
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.state_machine.earlier_code import JOB_CODE
from rayrdma.framework.earlier.names import OLD_NAMES_VARIABLE
from rayrdma.framework.outside.options import Variables
from rayrdma.framework.replica.missing_environment import find_missing
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.framework.spec.job_environment import RESTART_REMEDY
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR
from rayrdma.system.ray_support.head_requests import ask_head


class CallCode:
    """The `CallContext` of a replica, across its incarnations."""

    def __init__(self, name: str, supervisor: ReplicaSupervisor, modules: Modules) -> None:
        self._name = name
        self._supervisor = supervisor
        self._modules = modules
        self._read_code = lru_cache(maxsize=MAX_CACHED_CLASSES)(read_code)
        self._exported: dict[object, Variables] = {}

    def namespace(self, sender: str) -> str | None:
        machine = self._supervisor.incarnation.machine
        if isinstance(machine, Pool):
            record = machine.records[sender]
            name, namespace = record.name, record.namespace
        else:
            name, namespace = self._name, self._supervisor.spec.namespace
        # An actor that was restored by its full name has its namespace only there.
        return namespace or name.rpartition(NAMESPACE_SEPARATOR)[0] or None

    def variables(self, sender: str, name: str = "") -> Variables:
        if self._earlier_code(sender, name) == JOB_CODE:
            return ()
        code = self.code_of(sender, name)
        if code is not (present := self.code_of(sender, "")):
            # After an upgrade was undone, no job could otherwise suit both this call and the actor.
            code = replace(code, data_files=tuple(accepting(present.data_files, code.data_files)))
        namespace = self.namespace(sender)
        key = _setup_key(code, namespace)
        if key not in self._exported:
            self._exported[key] = _export(code, namespace)
        return self._exported[key] + (((OLD_NAMES_VARIABLE, "1"),) if code.needs_old_names else ())

    @contextmanager
    def importing(self, sender: str, name: str = "") -> Iterator[None]:
        """Import the modules of a pending call or message in the block. Without a name, import the sender's."""
        if not isinstance(self._modules, BundleImporter):  # a process that has joined keeps its own
            yield
            return
        present = self.code_of(sender, "")
        code = self.code_of(sender, name)
        self._modules.use(code, alone=False)
        try:
            yield
        finally:
            if code is not present:  # a method must not find a module that the upgrade has removed
                self._modules.use(present, alone=not sender)

    def reason_to_wait(self, sender: str, name: str, error: str) -> str:
        """Return why a task that has failed with this error must stay pending; empty if the error is its result."""
        spec = self._supervisor.spec
        if not error or spec.storage is None:  # only a restore can supply what is missing
            return ""
        missing = find_missing(error, spec.missing, self.code_of(sender, name))
        return missing and f"a task waits for {missing}, which the actor's job lacks; {RESTART_REMEDY}"

    def _earlier_code(self, sender: str, name: str) -> bytes | None:
        outbox = self._supervisor.incarnation.machine.outboxes.get(sender)
        return None if outbox is None else outbox.earlier_code.find(name)

    def code_of(self, sender: str, name: str) -> ClassCode:
        """Return the code of a pending call or message, or without a name, the sender's."""
        if earlier := self._earlier_code(sender, name):
            return self._read_code(earlier)
        machine = self._supervisor.incarnation.machine
        if isinstance(machine, Pool):
            record = machine.records.get(sender)  # a result may arrive after its sender has left
            return NO_CODE if record is None else self._read_code(machine.classes[record.key].code)
        return self._supervisor.spec.code if machine.version in (b"", NO_STATE) else self._read_code(machine.version)


def _setup_key(code: ClassCode, namespace: str | None) -> Hashable:
    return code.packed, code.removed, code.data_files, namespace


def _export(code: ClassCode, namespace: str | None) -> Variables:
    of_job = ray.get_runtime_context().namespace
    # The tasks of a script can share the job's workers.
    if not (code.modules or code.removed) and namespace in (None, of_job):
        return ()
    export = partial(export_worker_setup, code, namespace or of_job)
    return tuple(ask_head(_setup_key(code, namespace), export).items())
