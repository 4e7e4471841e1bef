"""Resolves the names of earlier releases that stored data contains. New programs cannot use them.

A stored pickle names modules and classes, and any process may load it. A stored actor also contains its program, which
may use whatever its release has documented: an old import path, ``shares=`` or ``rayrdma.together``. Only a process
that runs such a program accepts those. Stored data may name any entry of the tables, so none may be removed.
Their names are relative to ``rayrdma``.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from opcode import opname
from types import FrameType, ModuleType
from typing import Any

from rayrdma.process_state import per_process

MOVED_MODULES = {
    "actors.cluster": "system.ray_support.cluster",
    "actors.fork_server": "system.ray_support.fork_server",
    "actors.head": "system.ray_support.head",
    "actors.live_process": "system.process.live_process",
    "actors.machines": "system.ray_support.nodes",
    "actors.objects.async_caller": "framework.caller.sessions.async_session",
    "actors.objects.async_wait": "framework.caller.sessions.async_session",
    "actors.objects.backups": "framework.persistence.backups",
    "actors.objects.barriers": "framework.primitives.barriers",
    "actors.objects.busy_wait": "framework.common.spin",
    "actors.objects.callers": "framework.caller.sessions.session_pool",
    "actors.objects.calm_omega": "framework.replica.idle_heartbeats",
    "actors.objects.changes": "framework.api.subscriptions",
    "actors.objects.checkpoints": "framework.replica.checkpoints",
    "actors.objects.class_code": "framework.code.bundle",
    "actors.objects.collections": "framework.primitives.collections",
    "actors.objects.connecting": "framework.replica.memory_connections",
    "actors.objects.courier": "framework.services.outbox_dispatcher",
    "actors.objects.dead_letters": "framework.primitives.dead_letters",
    "actors.objects.directory.async_order": "framework.caller.async_order",
    "actors.objects.directory.call_router": "framework.caller.call_router",
    "actors.objects.effects": "framework.code.ray_guard",
    "actors.objects.elsewhere": "framework.common.subprocess_call",
    "actors.objects.far_answers": "framework.caller.sessions.session_pool",
    "actors.objects.far_folder": "framework.caller.refs.endpoints",
    "actors.objects.finding": "framework.directory.lookup",
    "actors.objects.forks": "framework.common.fork_hooks",
    "actors.objects.forwarding": "framework.caller.remote.handle_queue",
    "actors.objects.gateway": "framework.hosting.gateway",
    "actors.objects.gateways": "framework.caller.refs.gateway_selector",
    "actors.objects.group": "framework.primitives.group",
    "actors.objects.group_registers": "framework.primitives.group_registers",
    "actors.objects.handle": "framework.api.handle",
    "actors.objects.hosting.spec_store": "framework.spec.spec_store",
    "actors.objects.incarnation": "framework.replica.incarnation",
    "actors.objects.inside": "framework.directory.ray_client",
    "actors.objects.joined": "framework.api.joined",
    "actors.objects.large_specs": "framework.spec.spec_store",
    "actors.objects.lasting": "framework.outside.references",
    "actors.objects.leases": "framework.primitives.locks",
    "actors.objects.limits": "framework.spec.limits",
    "actors.objects.local_replica": "framework.replica.runner",
    "actors.objects.log_client": "framework.caller.sessions.blocking",
    "actors.objects.log_folder": "framework.node.log_directory",
    "actors.objects.member_info": "framework.caller.refs.pooled_ref",
    "actors.objects.memory_host": "framework.hosting.memory_actor",
    "actors.objects.memory_placement": "framework.hosting.placement",
    "actors.objects.messages": "framework.api.messages",
    "actors.objects.names": "framework.spec.names",
    "actors.objects.news": "framework.hosting.activity",
    "actors.objects.notes": "framework.replica.watchdog",
    "actors.objects.object_info": "framework.caller.refs.actor_ref",
    "actors.objects.object_manager": "framework.hosting.manager_actor",
    "actors.objects.object_modules": "framework.code.importer",
    "actors.objects.object_spec": "framework.spec.actor_spec",
    "actors.objects.other_python": "framework.code.cross_version",
    "actors.objects.overview": "framework.api.cluster_status",
    "actors.objects.pool_keeper": "framework.services.pool_controller",
    "actors.objects.pooling": "framework.directory.create",
    "actors.objects.pools": "framework.directory.pool_registry",
    "actors.objects.queues": "framework.primitives.queues",
    "actors.objects.ranks": "framework.primitives.ranks",
    "actors.objects.reachable": "framework.node.port_check",
    "actors.objects.ready_made": "framework.primitives.base",
    "actors.objects.remote_calls": "framework.caller.remote.sender",
    "actors.objects.renewals": "framework.primitives.lease_renewer",
    "actors.objects.replica.status": "framework.spec.status",
    "actors.objects.replica.wal_writer": "framework.replica.journaler",
    "actors.objects.replica_host": "framework.hosting.replica_actor",
    "actors.objects.replicated": "framework.api.decorator",
    "actors.objects.restoring": "framework.directory.recovery",
    "actors.objects.status": "framework.spec.status",
    "actors.objects.storage_options": "framework.persistence.storage_config",
    "actors.objects.stored_log": "framework.replica.journaler",
    "actors.objects.stored_object": "framework.persistence.records",
    "actors.objects.stored_pool": "framework.persistence.pool_replay",
    "actors.objects.storing": "framework.persistence.ownership",
    "actors.objects.together": "framework.api.transactions",
    "actors.objects.turns": "framework.caller.remote.channel",
    "actors.objects.upgrade_trial": "framework.hosting.upgrade_dry_run",
    "actors.objects.upgrading": "framework.api.upgrade",
    "actors.omega": "system.process.omega",
    "actors.ray_private": "system.ray_support.ray_private",
    "actors.ray_support.by_value": "actors.by_value",
    "actors.replicated.replica.markers": "framework.node.markers",
    "actors.replicated.replica.wal_writer": "framework.replica.journaler",
    "actors.robust_mutex": "system.process.robust_mutex",
    "actors.sweeper": "system.process.sweeper",
    "bench": "laboratory.bench.suite",
    "benchmarks.bench": "laboratory.bench.suite",
    "clusters.needs": "system.needs",
    "exhaustion": "laboratory.studies.exploration.exhaustion",
    "experiment": "laboratory.experiment",
    "exploration": "laboratory.studies.exploration.exploration",
    "explorer_bench": "laboratory.bench.explorer",
    "impossibility": "laboratory.studies.impossibility.demonstration",
    "inputs.text": "text_files",
    "mutation_score": "laboratory.studies.mutation_score.score",
    "reference": "laboratory.inputs.reference",
    "replication.atomic": "framework.core.state_machine.atomic",
    "replication.consensus.formats": "framework.earlier.formats",
    "replication.conversion": "framework.core.serde.conversion",
    "replication.copies": "framework.core.serde.values",
    "replication.digest": "framework.core.serde.digest",
    "replication.entries": "framework.core.consensus.entries",
    "replication.epochs": "framework.storage.journal",
    "replication.executor.catch_up": "framework.earlier.old_moves",
    "replication.executor.old_moves": "framework.earlier.old_moves",
    "replication.leader": "framework.core.consensus.leader",
    "replication.log": "framework.core.consensus.log",
    "replication.log_clock": "framework.core.consensus.log_clock",
    "replication.machine": "framework.core.state_machine.actor_machine",
    "replication.mail": "framework.core.state_machine.outbox",
    "replication.member_record": "framework.core.pools.member_record",
    "replication.members": "framework.core.pools.members",
    "replication.moving": "laboratory.log_harness.reconfiguration",
    "replication.packing": "framework.core.serde.calls",
    "replication.pickling": "framework.core.serde.pickling",
    "replication.pool": "framework.core.pools.pool_machine",
    "replication.pool_sessions": "framework.core.executor.pooled",
    "replication.reads": "framework.core.consensus.reads",
    "replication.rehearsal": "framework.core.executor.member_checks",
    "replication.replicated_log": "laboratory.log_harness.replicated_log",
    "replication.requests": "framework.core.consensus.requests",
    "replication.roster": "framework.core.pools.member_table",
    "replication.serde.added_fields": "framework.earlier.added_fields",
    "replication.serde.early_pickles": "framework.earlier.early_pickles",
    "replication.serde.frames": "framework.core.serde.pandas_objects",
    "replication.serde.old_pickles": "framework.earlier.old_pickles",
    "replication.serving": "framework.core.consensus.serving",
    "replication.sessions": "framework.core.consensus.sessions",
    "replication.snapshots": "framework.core.consensus.snapshots",
    "replication.state": "framework.core.consensus.state",
    "replication.waits": "framework.core.consensus.waits",
    "results.bounds": "laboratory.studies.claims.bounds",
    "results.cells": "laboratory.studies.claims.cells",
    "results.chart": "laboratory.studies.claims.chart",
    "results.delays": "laboratory.studies.claims.delays",
    "results.exploration": "laboratory.studies.exploration.terminal",
    "results.figures": "laboratory.bench.figures",
    "results.findings": "laboratory.studies.claims.findings",
    "results.graph_bounds": "laboratory.studies.claims.graph_bounds",
    "results.impossibility": "laboratory.studies.impossibility.demonstration",
    "results.live": "laboratory.studies.claims.live",
    "results.mutation_score": "laboratory.studies.mutation_score.score",
    "results.page": "laboratory.studies.claims.page",
    "results.scalability": "laboratory.studies.claims.scalability",
    "results.scale": "laboratory.studies.scale.result",
    "results.table": "laboratory.studies.claims.measure",
    "results.topology": "laboratory.studies.topology",
    "scale": "laboratory.studies.scale.run",
    "scenario": "laboratory.inputs.scenario",
    "storage.snapshot_folder": "framework.earlier.snapshot_folder",
    "studies.doctor": "doctor",
    "tradeoff": "laboratory.studies.tradeoff.sweep",
    "transports.frames": "transports.wire_format",
    "transports.storage": "framework.earlier.snapshot_folder",
    "transports.storage_files": "framework.storage.files",
    "transports.storage_pieces": "framework.storage.file_format",
    "transports.storage_places": "framework.storage.paths",
    "verbs_bench": "laboratory.bench.verbs",
}
"""Maps the name that a module had in a release to its current name."""

MOVED_PACKAGES = {
    "actors.objects.client": "framework.caller.sessions",
    "actors.objects.direct": "framework.caller.remote",
    "actors.objects.refs": "framework.caller.refs",
    "actors.objects": "framework",
    "actors.ray_support": "system.ray_support",
    "actors.replicated": "framework",
    "benchmarks": "laboratory.bench",
    "checks": "laboratory.checks",
    "faults": "laboratory.faults",
    "inputs": "laboratory.inputs",
    "mutants": "laboratory.mutants",
    "replication.blobs": "transports.blobs",
    "replication.event_loop": "framework.core.coroutines.event_loop",
    "replication.frames": "framework.core.coroutines.frames",
    "replication.harness": "laboratory.log_harness",
    "replication": "framework.core",
    "results.tradeoff": "laboratory.studies.tradeoff",
    "results": "laboratory.results",
    "simulator": "laboratory.simulator",
    "storage": "framework.storage",
    "studies": "laboratory.studies",
}
"""Maps a package of a release to the one that has its modules now, unless `MOVED_MODULES` does. The first fit wins."""

MOVED_NAMES = {
    "actors.objects.backups:stored_objects": "framework.persistence.backups:list_stored_actors",
    "actors.objects.class_code:code_of": "framework.code.bundle:bundle_class",
    "actors.objects.finding:NamedObject": "framework.directory.lookup:NamedActor",
    "actors.objects.leases:Leases": "framework.primitives.lock_state:Leases",
    "actors.objects.log_folder:MajorityLost": "framework.node.errors:MajorityLost",
    "actors.objects.log_folder:ObjectStopped": "framework.node.errors:ActorStopped",
    "actors.objects.log_folder:SharedMemoryFull": "framework.node.errors:SharedMemoryFull",
    "actors.objects.member_info:MemberInfo": "framework.caller.refs.pooled_ref:PooledRef",
    "actors.objects.object_info:ObjectInfo": "framework.caller.refs.actor_ref:ActorRef",
    "actors.objects.object_spec:ObjectSpec": "framework.spec.actor_spec:ActorSpec",
    "actors.objects.queues:Items": "framework.primitives.queue_state:Items",
    "actors.objects.ready_made:ReadyMade": "framework.primitives.base:Primitive",
    "actors.objects.replicated:ReplicatedClass": "framework.api.replicated_class:ReplicatedClass",
    "actors.objects.replicated:get_actor": "framework.api.handle:get_actor",
    "actors.objects.storage_options:init": "framework.api.config:init",
    "actors.objects.together:together": "framework.api.transactions:transaction",
    "actors.objects.stored_object:Settings": "framework.spec.settings:Settings",
    "actors.objects.replica.wal_writer:WAL_JOB": "framework.replica.journaler:JOURNAL_JOB",
    "actors.objects.replica.wal_writer:WalWriter": "framework.replica.journaler:Journaler",
    "actors.replicated.replica.wal_writer:WAL_JOB": "framework.replica.journaler:JOURNAL_JOB",
    "actors.replicated.replica.wal_writer:WalWriter": "framework.replica.journaler:Journaler",
    "faults.plan:parse_crashes": "laboratory.faults.parsing:parse_crashes",
    "faults.plan:parse_partitions": "laboratory.faults.parsing:parse_partitions",
    "faults.plan:parse_pauses": "laboratory.faults.parsing:parse_pauses",
    "replication.machine:Call": "framework.core.consensus.interface:Call",
    "replication.machine:Moment": "framework.core.consensus.interface:Moment",
    "replication.machine:NoRead": "framework.core.state_machine.methods:NoLongerReadOnly",
    "replication.machine:ObjectMachine": "framework.core.state_machine.actor_machine:ActorMachine",
    "replication.machine:OtherCode": "framework.core.consensus.interface:CodeUnavailable",
    "replication.machine:StateTooLarge": "framework.core.consensus.interface:StateTooLarge",
    "replication.machine:now": "framework.core.state_machine.context:now",
    "replication.machine:random": "framework.core.state_machine.context:random",
    "replication.mail:Collect": "framework.core.state_machine.outbox_records:Collect",
    "replication.mail:FallDue": "framework.core.state_machine.outbox_records:FallDue",
    "replication.mail:Message": "framework.core.state_machine.outbox_records:Message",
    "replication.mail:Receipt": "framework.core.state_machine.outbox_records:Receipt",
    "replication.mail:Receive": "framework.core.state_machine.outbox_records:Receive",
    "replication.mail:Receiver": "framework.core.state_machine.outbox_records:Receiver",
    "replication.mail:Timer": "framework.core.state_machine.outbox_records:Timer",
    "transports.storage_places:place_of": "framework.storage.paths:actor_path_of",
}
"""Maps ``module:name`` in a release to the current one, if the name has changed or has left its module's successor."""

_IN_DIGESTS = "replication.blobs", "replication", "storage", "actors.replicated", "actors.ray_support"
"""The packages under whose names stored digests have their successors. The first fit wins."""

OLD_NAMES_VARIABLE = "RAYRDMA_OLD_NAMES"
"""The environment variable that makes the worker of a stored actor's step or task accept the old names."""

_PREFIX = "rayrdma."
_OLD_PROGRAMS: set[str] = per_process(set)
"""The versions of the stored classes for which this process accepts the old names."""


def accept_old_names(version: str) -> None:
    """Accept the old names from now on, because this process loads a class that an earlier release has stored."""
    _OLD_PROGRAMS.add(version)


def accepts_old_names() -> bool:
    """Return whether this process runs the code of an actor that an earlier release has stored."""
    return bool(_OLD_PROGRAMS) or OLD_NAMES_VARIABLE in os.environ


def pool_of_stored_code(pool: str | None, keywords: dict[str, Any]) -> str | None:
    """Return the name of the pool. Stored code may have passed it as ``shares``, which then leaves ``keywords``."""
    shares: str | None = keywords.pop("shares") if "shares" in keywords and accepts_old_names() else None
    return shares if pool is None else pool


def _is_imported_by_program() -> bool:
    """Return whether the running import was written in a program, and does not come from a name in a pickle."""
    frame: FrameType | None = sys._getframe()
    is_explicit = False
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if module != __name__ and module.partition(".")[0] != "importlib":
            is_statement = opname[frame.f_code.co_code[frame.f_lasti]] == "IMPORT_NAME"
            return is_statement or (is_explicit and not module.startswith(_PREFIX))
        is_explicit |= module in ("importlib", "importlib.util")  # an unpickler only reaches importlib._bootstrap
        frame = frame.f_back
    return False


def _successor(old_module: str) -> str | None:
    """Return the current name of a module of an earlier release, or None if it has not moved."""
    if old_module in MOVED_MODULES:
        return MOVED_MODULES[old_module]
    for old, new in MOVED_PACKAGES.items():
        if f"{old_module}.".startswith(f"{old}."):
            return new + old_module.removeprefix(old)
    return None


def current_name(module: str) -> str:
    """Return a module's full name today. A stored frame of rayrdma's own code keeps the old one in its globals."""
    successor = _successor(module.removeprefix(_PREFIX)) if module.startswith(_PREFIX) else None
    return module if successor is None else _PREFIX + successor


def name_in_digests(module: str) -> str:
    """Return a module's name in release 0.5.0. The stored id of a script's class hashes the names that it uses."""
    for old in _IN_DIGESTS:
        if f"{module}.".startswith(f"{(new := _PREFIX + MOVED_PACKAGES[old])}."):
            return _PREFIX + old + module.removeprefix(new)
    return module


def with_names_in_digests(pickled: bytes) -> bytes:
    """Return a pickle as release 0.5.0 would have named our modules in it. Use it only to compare checksums."""
    from pickletools import genops  # importing rayrdma must stay cheap

    renamed, frame = bytearray(pickled), 0
    for opcode, argument, start in genops(bytes(pickled)):
        position = (start or 0) + len(renamed) - len(pickled)
        if opcode.name == "FRAME":
            frame = position + 1
        elif opcode.name == "SHORT_BINUNICODE" and (old := name_in_digests(new := str(argument))) != new:
            renamed[position + 1 : position + 2 + len(new)] = bytes([len(old)]) + old.encode()
            size = int.from_bytes(renamed[frame : frame + 8], "little") + len(old) - len(new)
            renamed[frame : frame + 8] = size.to_bytes(8, "little")
    return bytes(renamed)


def _resolve(old_module: str, name: str) -> Any:
    """Return what a name in a module of an earlier release stands for now."""
    module, _, name = MOVED_NAMES.get(f"{old_module}:{name}", f"{_successor(old_module)}:{name}").partition(":")
    if name == "__path__":  # an alias must not lead to the successor's files, which would then be imported twice
        raise AttributeError(name)
    current = import_module(_PREFIX + module)
    if name == "__all__" and not hasattr(current, name):  # ``import *`` would read the alias's empty namespace
        return [each for each in vars(current) if not each.startswith("_")]
    if not hasattr(current, name) and f"{old_module}.{name}" in MOVED_MODULES.keys() | MOVED_PACKAGES.keys():
        return import_module(f"{_PREFIX}{old_module}.{name}")
    return getattr(current, name)


class LegacyFinder:
    """Imports a module by its name in a release. It is both the finder on ``sys.meta_path`` and the loader.

    The result is the current module. For a package, or a module that `MOVED_NAMES` lists, it is an alias that forwards
    attribute reads.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a spec if the name is that of a moved module, and stored data asks for it."""
        old_module = name.removeprefix(_PREFIX)
        successor = _successor(old_module) if name.startswith(_PREFIX) else None
        if successor is None or (not accepts_old_names() and _is_imported_by_program()):
            return None
        if old_module in MOVED_MODULES:
            return ModuleSpec(name, self)  # type: ignore[arg-type]
        current = find_spec(_PREFIX + successor)
        if current is None:  # the module was deleted, or has never existed
            return None
        return ModuleSpec(name, self, is_package=bool(current.submodule_search_locations))  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return the current module or its alias. The import system then overwrites its ``__spec__``."""
        old_module = spec.name.removeprefix(_PREFIX)
        module = import_module(f"{_PREFIX}{_successor(old_module)}")
        # A moved package needs an alias. Otherwise its old modules would become attributes of its successor.
        is_package = spec.submodule_search_locations is not None
        if is_package or any(name.startswith(f"{old_module}:") for name in MOVED_NAMES):
            alias = ModuleType(spec.name)
            vars(alias)["__getattr__"] = partial(_resolve, old_module)
            vars(alias)["__dir__"] = partial(dir, module)
            return alias
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Give the current module its own ``__spec__`` back. It has been executed already."""
        assert module.__spec__ is not None
        module.__spec__ = module.__spec__.loader_state or module.__spec__
