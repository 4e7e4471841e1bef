"""Keeps the module and class names of earlier releases importable, for old programs and for stored pickles.

Entries are never removed: a stored actor may be opened by any later version. All names are relative to ``rayrdma``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

MOVED_MODULES = {
    "actors.by_value": "actors.ray_support.by_value",
    "actors.cluster": "actors.ray_support.cluster",
    "actors.fork_server": "actors.ray_support.fork_server",
    "actors.head": "actors.ray_support.head",
    "actors.live_process": "actors.process.live_process",
    "actors.machines": "actors.ray_support.nodes",
    "actors.objects.async_caller": "actors.objects.client.async_session",
    "actors.objects.async_wait": "actors.objects.client.async_session",
    "actors.objects.backups": "actors.objects.persistence.backups",
    "actors.objects.barriers": "actors.objects.primitives.barriers",
    "actors.objects.busy_wait": "actors.objects.common.spin",
    "actors.objects.callers": "actors.objects.client.session_pool",
    "actors.objects.calm_omega": "actors.objects.replica.idle_heartbeats",
    "actors.objects.changes": "actors.objects.api.subscriptions",
    "actors.objects.checkpoints": "actors.objects.replica.checkpoints",
    "actors.objects.class_code": "actors.objects.code.bundle",
    "actors.objects.collections": "actors.objects.primitives.collections",
    "actors.objects.connecting": "actors.objects.replica.memory_connections",
    "actors.objects.courier": "actors.objects.services.outbox_dispatcher",
    "actors.objects.dead_letters": "actors.objects.primitives.dead_letters",
    "actors.objects.effects": "actors.objects.code.ray_guard",
    "actors.objects.elsewhere": "actors.objects.common.subprocess_call",
    "actors.objects.far_answers": "actors.objects.client.session_pool",
    "actors.objects.far_folder": "actors.objects.refs.endpoints",
    "actors.objects.finding": "actors.objects.directory.lookup",
    "actors.objects.forks": "actors.objects.common.fork_hooks",
    "actors.objects.forwarding": "actors.objects.direct.handle_queue",
    "actors.objects.gateway": "actors.objects.hosting.gateway",
    "actors.objects.gateways": "actors.objects.refs.gateway_selector",
    "actors.objects.group": "actors.objects.primitives.group",
    "actors.objects.group_registers": "actors.objects.primitives.group_registers",
    "actors.objects.handle": "actors.objects.api.handle",
    "actors.objects.incarnation": "actors.objects.replica.incarnation",
    "actors.objects.inside": "actors.objects.directory.ray_client",
    "actors.objects.joined": "actors.objects.api.joined",
    "actors.objects.large_specs": "actors.objects.hosting.spec_store",
    "actors.objects.lasting": "actors.objects.code.reference_check",
    "actors.objects.leases": "actors.objects.primitives.locks",
    "actors.objects.limits": "actors.objects.spec.limits",
    "actors.objects.local_replica": "actors.objects.replica.runner",
    "actors.objects.log_client": "actors.objects.client.blocking",
    "actors.objects.log_folder": "actors.objects.node.log_directory",
    "actors.objects.member_info": "actors.objects.refs.pooled_ref",
    "actors.objects.memory_host": "actors.objects.hosting.memory_actor",
    "actors.objects.memory_placement": "actors.objects.hosting.placement",
    "actors.objects.messages": "actors.objects.api.messages",
    "actors.objects.names": "actors.objects.spec.names",
    "actors.objects.news": "actors.objects.hosting.activity",
    "actors.objects.notes": "actors.objects.replica.watchdog",
    "actors.objects.object_info": "actors.objects.refs.actor_ref",
    "actors.objects.object_manager": "actors.objects.hosting.manager_actor",
    "actors.objects.object_modules": "actors.objects.code.importer",
    "actors.objects.object_spec": "actors.objects.spec.actor_spec",
    "actors.objects.other_python": "actors.objects.code.cross_version",
    "actors.objects.overview": "actors.objects.api.cluster_status",
    "actors.objects.pool_keeper": "actors.objects.services.pool_controller",
    "actors.objects.pooling": "actors.objects.directory.create",
    "actors.objects.pools": "actors.objects.directory.pool_registry",
    "actors.objects.queues": "actors.objects.primitives.queues",
    "actors.objects.ranks": "actors.objects.primitives.ranks",
    "actors.objects.reachable": "actors.objects.node.port_check",
    "actors.objects.ready_made": "actors.objects.primitives.base",
    "actors.objects.remote_calls": "actors.objects.direct.sender",
    "actors.objects.renewals": "actors.objects.primitives.lease_renewer",
    "actors.objects.replica_host": "actors.objects.hosting.replica_actor",
    "actors.objects.replicated": "actors.objects.api.decorator",
    "actors.objects.restoring": "actors.objects.directory.recovery",
    "actors.objects.status": "actors.objects.replica.status",
    "actors.objects.storage_options": "actors.objects.persistence.storage_config",
    "actors.objects.stored_log": "actors.objects.replica.wal_writer",
    "actors.objects.stored_object": "actors.objects.persistence.records",
    "actors.objects.stored_pool": "actors.objects.persistence.pool_replay",
    "actors.objects.storing": "actors.objects.persistence.ownership",
    "actors.objects.together": "actors.objects.api.transactions",
    "actors.objects.turns": "actors.objects.direct.channel",
    "actors.objects.upgrade_trial": "actors.objects.code.upgrade_dry_run",
    "actors.objects.upgrading": "actors.objects.api.upgrade",
    "actors.omega": "actors.process.omega",
    "actors.ray_private": "actors.ray_support.ray_private",
    "actors.robust_mutex": "actors.process.robust_mutex",
    "actors.sweeper": "actors.process.sweeper",
    "bench": "benchmarks.bench",
    "doctor": "studies.doctor",
    "exhaustion": "studies.exploration.exhaustion",
    "exploration": "studies.exploration.exploration",
    "explorer_bench": "benchmarks.explorer",
    "impossibility": "studies.impossibility.demonstration",
    "mutation_score": "studies.mutation_score.score",
    "reference": "inputs.reference",
    "replication.atomic": "replication.state_machine.atomic",
    "replication.class_state": "replication.serde.class_state",
    "replication.conversion": "replication.serde.conversion",
    "replication.copies": "replication.serde.values",
    "replication.digest": "replication.serde.digest",
    "replication.entries": "replication.consensus.entries",
    "replication.executor.catch_up": "replication.executor.old_moves",
    "replication.epochs": "storage.journal",
    "replication.leader": "replication.consensus.leader",
    "replication.log": "replication.consensus.log",
    "replication.log_clock": "replication.consensus.log_clock",
    "replication.machine": "replication.state_machine.actor_machine",
    "replication.mail": "replication.state_machine.outbox",
    "replication.member_record": "replication.pools.member_record",
    "replication.members": "replication.pools.members",
    "replication.moving": "replication.harness.reconfiguration",
    "replication.packing": "replication.serde.calls",
    "replication.pickling": "replication.serde.pickling",
    "replication.pool": "replication.pools.pool_machine",
    "replication.pool_sessions": "replication.executor.pooled",
    "replication.reads": "replication.consensus.reads",
    "replication.rehearsal": "replication.executor.member_checks",
    "replication.replicated_log": "replication.harness.replicated_log",
    "replication.requests": "replication.consensus.requests",
    "replication.roster": "replication.pools.member_table",
    "replication.serving": "replication.consensus.serving",
    "replication.sessions": "replication.consensus.sessions",
    "replication.snapshots": "replication.consensus.snapshots",
    "replication.state": "replication.consensus.state",
    "replication.waits": "replication.consensus.waits",
    "results.bounds": "studies.claims.bounds",
    "results.cells": "studies.claims.cells",
    "results.chart": "studies.claims.chart",
    "results.delays": "studies.claims.delays",
    "results.exploration": "studies.exploration.terminal",
    "results.figures": "benchmarks.figures",
    "results.findings": "studies.claims.findings",
    "results.graph_bounds": "studies.claims.graph_bounds",
    "results.impossibility": "studies.impossibility.demonstration",
    "results.live": "studies.claims.live",
    "results.mutation_score": "studies.mutation_score.score",
    "results.page": "studies.claims.page",
    "results.scalability": "studies.claims.scalability",
    "results.scale": "studies.scale.result",
    "results.table": "studies.claims.measure",
    "results.topology": "studies.topology",
    "results.tradeoff": "studies.tradeoff",
    "results.tradeoff.columns": "studies.tradeoff.columns",
    "results.tradeoff.drawing": "studies.tradeoff.drawing",
    "results.tradeoff.page": "studies.tradeoff.page",
    "results.tradeoff.points": "studies.tradeoff.points",
    "results.tradeoff.terminal": "studies.tradeoff.terminal",
    "scale": "studies.scale.run",
    "scenario": "inputs.scenario",
    "tradeoff": "studies.tradeoff.sweep",
    "transports.storage": "storage.snapshot_folder",
    "transports.storage_files": "storage.files",
    "transports.storage_pieces": "storage.file_format",
    "transports.storage_places": "storage.paths",
    "verbs_bench": "benchmarks.verbs",
}
"""Maps the name that a module had in a release to its current name."""

MOVED_NAMES = {
    "actors.objects.backups:stored_objects": "actors.objects.persistence.backups:list_stored_actors",
    "actors.objects.class_code:code_of": "actors.objects.code.bundle:bundle_class",
    "actors.objects.finding:NamedObject": "actors.objects.directory.lookup:NamedActor",
    "actors.objects.leases:Leases": "actors.objects.primitives.lock_state:Leases",
    "actors.objects.log_folder:MajorityLost": "actors.objects.node.errors:MajorityLost",
    "actors.objects.log_folder:ObjectStopped": "actors.objects.node.errors:ActorStopped",
    "actors.objects.log_folder:SharedMemoryFull": "actors.objects.node.errors:SharedMemoryFull",
    "actors.objects.member_info:MemberInfo": "actors.objects.refs.pooled_ref:PooledRef",
    "actors.objects.object_info:ObjectInfo": "actors.objects.refs.actor_ref:ActorRef",
    "actors.objects.object_spec:ObjectSpec": "actors.objects.spec.actor_spec:ActorSpec",
    "actors.objects.queues:Items": "actors.objects.primitives.queue_state:Items",
    "actors.objects.ready_made:ReadyMade": "actors.objects.primitives.base:Primitive",
    "actors.objects.replicated:ReplicatedClass": "actors.objects.api.replicated_class:ReplicatedClass",
    "actors.objects.replicated:get_actor": "actors.objects.api.handle:get_actor",
    "actors.objects.storage_options:init": "actors.objects.api.config:init",
    "actors.objects.stored_object:Settings": "actors.objects.spec.settings:Settings",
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

_PREFIX = f"{__package__}."


def _resolve(old_module: str, name: str) -> Any:
    """Return what a name in a module of an earlier release stands for now."""
    module, _, name = MOVED_NAMES.get(f"{old_module}:{name}", f"{MOVED_MODULES[old_module]}:{name}").partition(":")
    if name == "__path__":  # an alias is not a package, even if the successor is
        raise AttributeError(name)
    return getattr(import_module(_PREFIX + module), name)


class LegacyFinder:
    """Imports a module by a name in `MOVED_MODULES`. It is both the finder on ``sys.meta_path`` and the loader.

    The result is the current module, or an alias that forwards attribute reads if `MOVED_NAMES` lists the module.
    """

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a spec if the name is that of a moved module."""
        is_moved = name.startswith(_PREFIX) and name.removeprefix(_PREFIX) in MOVED_MODULES
        return ModuleSpec(name, self) if is_moved else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return the current module or its alias. The import system then overwrites its ``__spec__``."""
        old_module = spec.name.removeprefix(_PREFIX)
        if any(name.startswith(f"{old_module}:") for name in MOVED_NAMES):
            alias = ModuleType(spec.name)
            vars(alias)["__getattr__"] = partial(_resolve, old_module)
            return alias
        module = import_module(_PREFIX + MOVED_MODULES[old_module])
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Give the current module its own ``__spec__`` back. It has been executed already."""
        assert module.__spec__ is not None
        module.__spec__ = module.__spec__.loader_state or module.__spec__
