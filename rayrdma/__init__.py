"""Replicated Ray actors whose state survives failures, and a laboratory for consensus protocols over RDMA.

Importing this package is cheap and does not import Ray: each public name is imported from its module on first use.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from rayrdma.framework.earlier.names import LegacyFinder, accepts_old_names

if TYPE_CHECKING:
    from rayrdma.clusters.fault_tolerance import FaultTolerance, fault_tolerance
    from rayrdma.clusters.topology import Topology, make_topology
    from rayrdma.framework.api.config import init
    from rayrdma.framework.api.context import now, random
    from rayrdma.framework.api.decorator import by_state, read, replicated
    from rayrdma.framework.api.divergence import accept_state
    from rayrdma.framework.api.errors import CallCancelled, HeadLost, StateDiverged, StateNotCopyable
    from rayrdma.framework.api.handle import Handle, get_actor
    from rayrdma.framework.api.inspection import (
        CallFrame,
        CallInfo,
        StateView,
        UnknownCall,
        call_result,
        cancel_call,
        describe_call,
        forget_calls,
        list_calls,
        show_state,
        stop_actor,
    )
    from rayrdma.framework.api.joined import Joined
    from rayrdma.framework.api.local import local
    from rayrdma.framework.api.messages import cancel, send
    from rayrdma.framework.api.replicated_class import ReplicatedClass
    from rayrdma.framework.api.status_types import MailStatus, PoolStatus, ReplicaStatus, Status, TaskStatus
    from rayrdma.framework.api.steps import Step, step
    from rayrdma.framework.api.transactions import transaction
    from rayrdma.framework.primitives.barriers import Barrier
    from rayrdma.framework.primitives.collections import Agreement, Counter, Dict
    from rayrdma.framework.primitives.dead_letters import DeadLetter
    from rayrdma.framework.primitives.group import Group, Membership
    from rayrdma.framework.primitives.locks import Election, Lock, Semaphore
    from rayrdma.framework.primitives.queues import Queue
    from rayrdma.laboratory.checks.observation import Check, Observation, Violation
    from rayrdma.laboratory.checks.problems import atomic_commit, k_set_agreement, reliable_broadcast
    from rayrdma.laboratory.checks.sometimes import sometimes
    from rayrdma.laboratory.costs import Costs
    from rayrdma.laboratory.experiment import Experiment, RunConfig, ScalingConfig, replay
    from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
    from rayrdma.laboratory.faults.plan import (
        After,
        Byzantine,
        ClockSkew,
        Crash,
        CrashSet,
        Down,
        LostCompletion,
        MachineCrash,
        Partition,
        Pause,
        Restart,
    )
    from rayrdma.laboratory.links import Links
    from rayrdma.laboratory.results.result import CheckResult, Result, Round
    from rayrdma.laboratory.samples import Samples
    from rayrdma.laboratory.services.messages import Request
    from rayrdma.laboratory.services.service import Service
    from rayrdma.laboratory.services.store import KeyValueStore
    from rayrdma.laboratory.studies.exploration.api import explore
    from rayrdma.laboratory.studies.exploration.exploration import Exploration
    from rayrdma.laboratory.studies.sweep.api import Sweep, SweepResult
    from rayrdma.model.errors import EnvironmentProblem, ProtocolError, RayrdmaError, UsageError
    from rayrdma.model.outcomes import ACK, NAK
    from rayrdma.model.permissions import Permission, everyone, exclusive_write_to_caller, exclusive_writer, static
    from rayrdma.model.process import Process
    from rayrdma.model.protocol import Failures, Protocol
    from rayrdma.model.quorums import majority
    from rayrdma.model.regions import Record, Region, Value
    from rayrdma.model.signatures import Signed

_MODULES = {
    "framework.api.errors": "CallCancelled HeadLost StateDiverged StateNotCopyable",
    "framework.api.inspection": (
        "CallFrame CallInfo StateView UnknownCall "
        "call_result cancel_call describe_call forget_calls list_calls show_state stop_actor"
    ),
    "framework.api.divergence": "accept_state",
    "framework.primitives.group": "Group Membership",
    "framework.api.joined": "Joined",
    "framework.primitives.barriers": "Barrier",
    "framework.primitives.locks": "Election Lock Semaphore",
    "framework.primitives.collections": "Agreement Counter Dict",
    "framework.primitives.dead_letters": "DeadLetter",
    "framework.primitives.queues": "Queue",
    "framework.api.decorator": "by_state read replicated",
    "framework.api.handle": "Handle get_actor",
    "framework.api.replicated_class": "ReplicatedClass",
    "framework.api.status_types": "MailStatus PoolStatus ReplicaStatus Status TaskStatus",
    "framework.api.transactions": "transaction",
    "framework.api.local": "local",
    "framework.api.messages": "cancel send",
    "framework.api.steps": "Step step",
    "framework.api.config": "init",
    "laboratory.checks.observation": "Check Observation Violation",
    "laboratory.checks.problems": "atomic_commit k_set_agreement reliable_broadcast",
    "laboratory.checks.sometimes": "sometimes",
    "laboratory.services.messages": "Request",
    "laboratory.services.service": "Service",
    "laboratory.services.store": "KeyValueStore",
    "laboratory.studies.exploration.api": "explore",
    "laboratory.studies.exploration.exploration": "Exploration",
    "laboratory.studies.sweep.api": "Sweep SweepResult",
    "clusters.fault_tolerance": "FaultTolerance fault_tolerance",
    "clusters.topology": "Topology make_topology",
    "laboratory.costs": "Costs",
    "laboratory.links": "Links",
    "laboratory.samples": "Samples",
    "laboratory.experiment": "Experiment RunConfig ScalingConfig replay",
    "laboratory.faults.behaviour": "Behaviour Facade",
    "laboratory.faults.plan": (
        "After Byzantine ClockSkew Crash CrashSet Down LostCompletion MachineCrash Partition Pause Restart"
    ),
    "model.errors": "EnvironmentProblem ProtocolError RayrdmaError UsageError",
    "model.outcomes": "ACK NAK",
    "model.permissions": "Permission everyone exclusive_write_to_caller exclusive_writer static",
    "model.process": "Process",
    "model.protocol": "Failures Protocol",
    "model.quorums": "majority",
    "model.regions": "Record Region Value",
    "model.signatures": "Signed",
    "framework.api.context": "now random",
    "laboratory.results.result": "CheckResult Result Round",
}
_MODULE = {name: module for module, names in _MODULES.items() for name in names.split()}

__all__ = [
    "ACK",
    "NAK",
    "After",
    "Agreement",
    "Barrier",
    "Behaviour",
    "Byzantine",
    "Check",
    "ClockSkew",
    "Counter",
    "Crash",
    "CrashSet",
    "Down",
    "Links",
    "Samples",
    "DeadLetter",
    "Dict",
    "Election",
    "EnvironmentProblem",
    "Experiment",
    "Facade",
    "Failures",
    "Group",
    "Handle",
    "HeadLost",
    "StateDiverged",
    "StateNotCopyable",
    "CallCancelled",
    "accept_state",
    "CallFrame",
    "CallInfo",
    "StateView",
    "UnknownCall",
    "call_result",
    "cancel_call",
    "describe_call",
    "forget_calls",
    "list_calls",
    "show_state",
    "stop_actor",
    "Joined",
    "Lock",
    "LostCompletion",
    "MachineCrash",
    "Membership",
    "Observation",
    "Partition",
    "Pause",
    "Permission",
    "Process",
    "Protocol",
    "ProtocolError",
    "Queue",
    "RayrdmaError",
    "Record",
    "Region",
    "ReplicaStatus",
    "ReplicatedClass",
    "Restart",
    "Result",
    "Round",
    "RunConfig",
    "ScalingConfig",
    "Semaphore",
    "Signed",
    "Status",
    "Topology",
    "UsageError",
    "Value",
    "Violation",
    "by_state",
    "everyone",
    "exclusive_write_to_caller",
    "exclusive_writer",
    "get_actor",
    "init",
    "local",
    "majority",
    "make_topology",
    "now",
    "random",
    "read",
    "replay",
    "replicated",
    "static",
    "step",
    "Step",
    "cancel",
    "send",
    "MailStatus",
    "PoolStatus",
    "TaskStatus",
    "transaction",
    "CheckResult",
    "Exploration",
    "FaultTolerance",
    "atomic_commit",
    "explore",
    "fault_tolerance",
    "k_set_agreement",
    "reliable_broadcast",
    "sometimes",
    "Costs",
    "Sweep",
    "SweepResult",
    "KeyValueStore",
    "Request",
    "Service",
]
_PUBLIC_NAMES = globals().pop("__all__")  # `__getattr__` provides it, because a stored module may use ``import *``

sys.meta_path.insert(0, LegacyFinder())


def __getattr__(name: str) -> Any:
    if name in _MODULE:
        found = globals()[name] = getattr(import_module(f"{__name__}.{_MODULE[name]}"), name)
        return found
    if name == "__all__":
        if accepts_old_names():
            return [*_PUBLIC_NAMES, "together"]
        # ``import *`` must not replace the standard module of that name, if the importer has it already.
        has_module = isinstance(sys._getframe(1).f_globals.get("random"), type(sys))
        return [each for each in _PUBLIC_NAMES if not (has_module and each == "random")]
    if name == "together" and accepts_old_names():
        return __getattr__("transaction")
    try:
        if not name.startswith("_"):
            module = import_module(f"{__name__}.{name}")
            if accepts_old_names():  # stored code may reach a module as rayrdma.faults.plan, without importing it
                import_module(f"{__name__}.laboratory.experiment")
            return module
    except ModuleNotFoundError as error:
        if error.name != f"{__name__}.{name}":
            raise
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *_PUBLIC_NAMES})
