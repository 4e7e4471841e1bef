"""Resolves the names of earlier releases that stored data contains. New programs cannot use them.

A stored pickle names modules and classes, and any process may load it. A stored actor also contains its program, which
may use whatever its release has documented: an old import path, ``shares=`` or ``rayrdma.together``. Only a process
that runs such a program accepts those. Release 0.5.0 documented every entry of the tables, so none may be removed.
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
    "actors.by_value": "actors.laboratory.by_value",
    "actors.cluster": "actors.ray_support.cluster",
    "actors.fork_server": "actors.ray_support.fork_server",
    "actors.head": "actors.ray_support.head",
    "actors.live_process": "actors.process.live_process",
    "actors.machines": "actors.ray_support.nodes",
    "actors.objects.async_caller": "actors.replicated.caller.sessions.async_session",
    "actors.objects.async_wait": "actors.replicated.caller.sessions.async_session",
    "actors.objects.backups": "actors.replicated.persistence.backups",
    "actors.objects.barriers": "actors.replicated.primitives.barriers",
    "actors.objects.busy_wait": "actors.replicated.common.spin",
    "actors.objects.callers": "actors.replicated.caller.sessions.session_pool",
    "actors.objects.calm_omega": "actors.replicated.replica.idle_heartbeats",
    "actors.objects.changes": "actors.replicated.api.subscriptions",
    "actors.objects.checkpoints": "actors.replicated.replica.checkpoints",
    "actors.objects.class_code": "actors.replicated.code.bundle",
    "actors.objects.collections": "actors.replicated.primitives.collections",
    "actors.objects.connecting": "actors.replicated.replica.memory_connections",
    "actors.objects.courier": "actors.replicated.services.outbox_dispatcher",
    "actors.objects.dead_letters": "actors.replicated.primitives.dead_letters",
    "actors.objects.directory.async_order": "actors.replicated.caller.async_order",
    "actors.objects.directory.call_router": "actors.replicated.caller.call_router",
    "actors.objects.effects": "actors.replicated.code.ray_guard",
    "actors.objects.elsewhere": "actors.replicated.common.subprocess_call",
    "actors.objects.far_answers": "actors.replicated.caller.sessions.session_pool",
    "actors.objects.far_folder": "actors.replicated.caller.refs.endpoints",
    "actors.objects.finding": "actors.replicated.directory.lookup",
    "actors.objects.forks": "actors.replicated.common.fork_hooks",
    "actors.objects.forwarding": "actors.replicated.caller.remote.handle_queue",
    "actors.objects.gateway": "actors.replicated.hosting.gateway",
    "actors.objects.gateways": "actors.replicated.caller.refs.gateway_selector",
    "actors.objects.group": "actors.replicated.primitives.group",
    "actors.objects.group_registers": "actors.replicated.primitives.group_registers",
    "actors.objects.handle": "actors.replicated.api.handle",
    "actors.objects.hosting.spec_store": "actors.replicated.spec.spec_store",
    "actors.objects.incarnation": "actors.replicated.replica.incarnation",
    "actors.objects.inside": "actors.replicated.directory.ray_client",
    "actors.objects.joined": "actors.replicated.api.joined",
    "actors.objects.large_specs": "actors.replicated.spec.spec_store",
    "actors.objects.lasting": "actors.replicated.outside.references",
    "actors.objects.leases": "actors.replicated.primitives.locks",
    "actors.objects.limits": "actors.replicated.spec.limits",
    "actors.objects.local_replica": "actors.replicated.replica.runner",
    "actors.objects.log_client": "actors.replicated.caller.sessions.blocking",
    "actors.objects.log_folder": "actors.replicated.node.log_directory",
    "actors.objects.member_info": "actors.replicated.caller.refs.pooled_ref",
    "actors.objects.memory_host": "actors.replicated.hosting.memory_actor",
    "actors.objects.memory_placement": "actors.replicated.hosting.placement",
    "actors.objects.messages": "actors.replicated.api.messages",
    "actors.objects.names": "actors.replicated.spec.names",
    "actors.objects.news": "actors.replicated.hosting.activity",
    "actors.objects.notes": "actors.replicated.replica.watchdog",
    "actors.objects.object_info": "actors.replicated.caller.refs.actor_ref",
    "actors.objects.object_manager": "actors.replicated.hosting.manager_actor",
    "actors.objects.object_modules": "actors.replicated.code.importer",
    "actors.objects.object_spec": "actors.replicated.spec.actor_spec",
    "actors.objects.other_python": "actors.replicated.code.cross_version",
    "actors.objects.overview": "actors.replicated.api.cluster_status",
    "actors.objects.pool_keeper": "actors.replicated.services.pool_controller",
    "actors.objects.pooling": "actors.replicated.directory.create",
    "actors.objects.pools": "actors.replicated.directory.pool_registry",
    "actors.objects.queues": "actors.replicated.primitives.queues",
    "actors.objects.ranks": "actors.replicated.primitives.ranks",
    "actors.objects.reachable": "actors.replicated.node.port_check",
    "actors.objects.ready_made": "actors.replicated.primitives.base",
    "actors.objects.remote_calls": "actors.replicated.caller.remote.sender",
    "actors.objects.renewals": "actors.replicated.primitives.lease_renewer",
    "actors.objects.replica.status": "actors.replicated.spec.status",
    "actors.objects.replica.wal_writer": "actors.replicated.replica.journaler",
    "actors.objects.replica_host": "actors.replicated.hosting.replica_actor",
    "actors.objects.replicated": "actors.replicated.api.decorator",
    "actors.objects.restoring": "actors.replicated.directory.recovery",
    "actors.objects.status": "actors.replicated.spec.status",
    "actors.objects.storage_options": "actors.replicated.persistence.storage_config",
    "actors.objects.stored_log": "actors.replicated.replica.journaler",
    "actors.objects.stored_object": "actors.replicated.persistence.records",
    "actors.objects.stored_pool": "actors.replicated.persistence.pool_replay",
    "actors.objects.storing": "actors.replicated.persistence.ownership",
    "actors.objects.together": "actors.replicated.api.transactions",
    "actors.objects.turns": "actors.replicated.caller.remote.channel",
    "actors.objects.upgrade_trial": "actors.replicated.code.upgrade_dry_run",
    "actors.objects.upgrading": "actors.replicated.api.upgrade",
    "actors.omega": "actors.process.omega",
    "actors.ray_private": "actors.ray_support.ray_private",
    "actors.ray_support.by_value": "actors.laboratory.by_value",
    "actors.replicated.replica.markers": "actors.replicated.node.markers",
    "actors.replicated.replica.wal_writer": "actors.replicated.replica.journaler",
    "actors.robust_mutex": "actors.process.robust_mutex",
    "actors.sweeper": "actors.process.sweeper",
    "bench": "laboratory.bench.suite",
    "benchmarks.bench": "laboratory.bench.suite",
    "exhaustion": "laboratory.studies.exploration.exhaustion",
    "experiment": "laboratory.experiment",
    "exploration": "laboratory.studies.exploration.exploration",
    "explorer_bench": "laboratory.bench.explorer",
    "impossibility": "laboratory.studies.impossibility.demonstration",
    "inputs.text": "text_files",
    "mutation_score": "laboratory.studies.mutation_score.score",
    "reference": "laboratory.inputs.reference",
    "replication.atomic": "replication.state_machine.atomic",
    "replication.conversion": "replication.serde.conversion",
    "replication.copies": "replication.serde.values",
    "replication.digest": "replication.serde.digest",
    "replication.entries": "replication.consensus.entries",
    "replication.epochs": "storage.journal",
    "replication.executor.catch_up": "replication.executor.old_moves",
    "replication.leader": "replication.consensus.leader",
    "replication.log": "replication.consensus.log",
    "replication.log_clock": "replication.consensus.log_clock",
    "replication.machine": "replication.state_machine.actor_machine",
    "replication.mail": "replication.state_machine.outbox",
    "replication.member_record": "replication.pools.member_record",
    "replication.members": "replication.pools.members",
    "replication.moving": "laboratory.log_harness.reconfiguration",
    "replication.packing": "replication.serde.calls",
    "replication.pickling": "replication.serde.pickling",
    "replication.pool": "replication.pools.pool_machine",
    "replication.pool_sessions": "replication.executor.pooled",
    "replication.reads": "replication.consensus.reads",
    "replication.rehearsal": "replication.executor.member_checks",
    "replication.replicated_log": "laboratory.log_harness.replicated_log",
    "replication.requests": "replication.consensus.requests",
    "replication.roster": "replication.pools.member_table",
    "replication.serde.frames": "replication.serde.pandas_objects",
    "replication.serving": "replication.consensus.serving",
    "replication.sessions": "replication.consensus.sessions",
    "replication.snapshots": "replication.consensus.snapshots",
    "replication.state": "replication.consensus.state",
    "replication.waits": "replication.consensus.waits",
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
    "storage.snapshot_folder": "laboratory.snapshot_folder",
    "studies.doctor": "doctor",
    "tradeoff": "laboratory.studies.tradeoff.sweep",
    "transports.frames": "transports.wire_format",
    "transports.storage": "laboratory.snapshot_folder",
    "transports.storage_files": "storage.files",
    "transports.storage_pieces": "storage.file_format",
    "transports.storage_places": "storage.paths",
    "verbs_bench": "laboratory.bench.verbs",
}
"""Maps the name that a module had in a release to its current name."""

MOVED_PACKAGES = {
    "actors.objects.client": "actors.replicated.caller.sessions",
    "actors.objects.direct": "actors.replicated.caller.remote",
    "actors.objects.refs": "actors.replicated.caller.refs",
    "actors.objects": "actors.replicated",
    "benchmarks": "laboratory.bench",
    "checks": "laboratory.checks",
    "faults": "laboratory.faults",
    "inputs": "laboratory.inputs",
    "mutants": "laboratory.mutants",
    "replication.event_loop": "replication.coroutines.event_loop",
    "replication.frames": "replication.coroutines.frames",
    "replication.harness": "laboratory.log_harness",
    "results.tradeoff": "laboratory.studies.tradeoff",
    "results": "laboratory.results",
    "simulator": "laboratory.simulator",
    "studies": "laboratory.studies",
}
"""Maps a package of a release to the one that has its modules now, unless `MOVED_MODULES` does. The first fit wins."""

MOVED_NAMES = {
    "actors.objects.backups:stored_objects": "actors.replicated.persistence.backups:list_stored_actors",
    "actors.objects.class_code:code_of": "actors.replicated.code.bundle:bundle_class",
    "actors.objects.finding:NamedObject": "actors.replicated.directory.lookup:NamedActor",
    "actors.objects.leases:Leases": "actors.replicated.primitives.lock_state:Leases",
    "actors.objects.log_folder:MajorityLost": "actors.replicated.node.errors:MajorityLost",
    "actors.objects.log_folder:ObjectStopped": "actors.replicated.node.errors:ActorStopped",
    "actors.objects.log_folder:SharedMemoryFull": "actors.replicated.node.errors:SharedMemoryFull",
    "actors.objects.member_info:MemberInfo": "actors.replicated.caller.refs.pooled_ref:PooledRef",
    "actors.objects.object_info:ObjectInfo": "actors.replicated.caller.refs.actor_ref:ActorRef",
    "actors.objects.object_spec:ObjectSpec": "actors.replicated.spec.actor_spec:ActorSpec",
    "actors.objects.queues:Items": "actors.replicated.primitives.queue_state:Items",
    "actors.objects.ready_made:ReadyMade": "actors.replicated.primitives.base:Primitive",
    "actors.objects.replicated:ReplicatedClass": "actors.replicated.api.replicated_class:ReplicatedClass",
    "actors.objects.replicated:get_actor": "actors.replicated.api.handle:get_actor",
    "actors.objects.storage_options:init": "actors.replicated.api.config:init",
    "actors.objects.together:together": "actors.replicated.api.transactions:transaction",
    "actors.objects.stored_object:Settings": "actors.replicated.spec.settings:Settings",
    "actors.objects.replica.wal_writer:WAL_JOB": "actors.replicated.replica.journaler:JOURNAL_JOB",
    "actors.objects.replica.wal_writer:WalWriter": "actors.replicated.replica.journaler:Journaler",
    "actors.replicated.replica.wal_writer:WAL_JOB": "actors.replicated.replica.journaler:JOURNAL_JOB",
    "actors.replicated.replica.wal_writer:WalWriter": "actors.replicated.replica.journaler:Journaler",
    "faults.plan:parse_crashes": "laboratory.faults.parsing:parse_crashes",
    "faults.plan:parse_partitions": "laboratory.faults.parsing:parse_partitions",
    "faults.plan:parse_pauses": "laboratory.faults.parsing:parse_pauses",
    "replication.machine:Call": "replication.consensus.interface:Call",
    "replication.machine:Moment": "replication.consensus.interface:Moment",
    "replication.machine:NoRead": "replication.state_machine.methods:NoLongerReadOnly",
    "replication.machine:ObjectMachine": "replication.state_machine.actor_machine:ActorMachine",
    "replication.machine:OtherCode": "replication.consensus.interface:CodeUnavailable",
    "replication.machine:StateTooLarge": "replication.consensus.interface:StateTooLarge",
    "replication.machine:now": "replication.state_machine.context:now",
    "replication.machine:random": "replication.state_machine.context:random",
    "replication.mail:Collect": "replication.state_machine.outbox_records:Collect",
    "replication.mail:FallDue": "replication.state_machine.outbox_records:FallDue",
    "replication.mail:Message": "replication.state_machine.outbox_records:Message",
    "replication.mail:Receipt": "replication.state_machine.outbox_records:Receipt",
    "replication.mail:Receive": "replication.state_machine.outbox_records:Receive",
    "replication.mail:Receiver": "replication.state_machine.outbox_records:Receiver",
    "replication.mail:Timer": "replication.state_machine.outbox_records:Timer",
    "transports.storage_places:place_of": "storage.paths:actor_path_of",
}
"""Maps ``module:name`` in a release to the current one, if the name has changed or has left its module's successor."""

OLD_NAMES_VARIABLE = "RAYRDMA_OLD_NAMES"
"""The environment variable that makes the worker of a stored actor's step or task accept the old names."""

_PREFIX = f"{__package__}."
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
