# The public names. Type checkers read this stub, and `lazy_loader` reads it at run time. ``X as X`` exports a name.

from .clusters.fault_tolerance import FaultTolerance as FaultTolerance, fault_tolerance as fault_tolerance
from .clusters.topology import Topology as Topology, make_topology as make_topology
from .framework.api.config import init as init
from .framework.api.context import now as now, random as random
from .framework.api.decorator import by_state as by_state, read as read, replicated as replicated
from .framework.api.divergence import accept_state as accept_state
from .framework.api.errors import (
    CallCancelled as CallCancelled,
    HeadLost as HeadLost,
    StateDiverged as StateDiverged,
    StateNotCopyable as StateNotCopyable,
)
from .framework.api.handle import Handle as Handle, get_actor as get_actor
from .framework.api.inspection import (
    CallFrame as CallFrame,
    CallInfo as CallInfo,
    StateView as StateView,
    UnknownCall as UnknownCall,
    call_result as call_result,
    cancel_call as cancel_call,
    describe_call as describe_call,
    forget_calls as forget_calls,
    list_calls as list_calls,
    show_state as show_state,
    stop_actor as stop_actor,
)
from .framework.api.joined import Joined as Joined
from .framework.api.local import local as local
from .framework.api.messages import cancel as cancel, send as send
from .framework.api.replicated_class import ReplicatedClass as ReplicatedClass
from .framework.api.status_types import (
    MailStatus as MailStatus,
    PoolStatus as PoolStatus,
    ReplicaStatus as ReplicaStatus,
    Status as Status,
    TaskStatus as TaskStatus,
)
from .framework.api.steps import Step as Step, step as step
from .framework.api.transactions import transaction as transaction
from .framework.primitives.barriers import Barrier as Barrier
from .framework.primitives.collections import Agreement as Agreement, Counter as Counter, Dict as Dict
from .framework.primitives.dead_letters import DeadLetter as DeadLetter
from .framework.primitives.group import Group as Group, Membership as Membership
from .framework.primitives.locks import Election as Election, Lock as Lock, Semaphore as Semaphore
from .framework.primitives.queues import Queue as Queue
from .laboratory.checks.observation import Check as Check, Observation as Observation, Violation as Violation
from .laboratory.checks.problems import (
    atomic_commit as atomic_commit,
    k_set_agreement as k_set_agreement,
    reliable_broadcast as reliable_broadcast,
)
from .laboratory.checks.sometimes import sometimes as sometimes
from .laboratory.costs import Costs as Costs
from .laboratory.experiment import (
    Experiment as Experiment,
    RunConfig as RunConfig,
    ScalingConfig as ScalingConfig,
    replay as replay,
)
from .laboratory.faults.behaviour import Behaviour as Behaviour, Facade as Facade
from .laboratory.faults.plan import (
    After as After,
    Byzantine as Byzantine,
    ClockSkew as ClockSkew,
    Crash as Crash,
    CrashSet as CrashSet,
    Down as Down,
    LostCompletion as LostCompletion,
    MachineCrash as MachineCrash,
    Partition as Partition,
    Pause as Pause,
    Restart as Restart,
)
from .laboratory.links import Links as Links
from .laboratory.results.result import CheckResult as CheckResult, Result as Result, Round as Round
from .laboratory.samples import Samples as Samples
from .laboratory.services.messages import Request as Request
from .laboratory.services.service import Service as Service
from .laboratory.services.store import KeyValueStore as KeyValueStore
from .laboratory.studies.exploration.api import explore as explore
from .laboratory.studies.exploration.exploration import Exploration as Exploration
from .laboratory.studies.sweep.api import Sweep as Sweep, SweepResult as SweepResult
from .model.errors import (
    EnvironmentProblem as EnvironmentProblem,
    ProtocolError as ProtocolError,
    RayrdmaError as RayrdmaError,
    UsageError as UsageError,
)
from .model.outcomes import ACK as ACK, NAK as NAK
from .model.permissions import (
    Permission as Permission,
    everyone as everyone,
    exclusive_write_to_caller as exclusive_write_to_caller,
    exclusive_writer as exclusive_writer,
    static as static,
)
from .model.process import Process as Process
from .model.protocol import Failures as Failures, Protocol as Protocol
from .model.quorums import majority as majority
from .model.regions import Record as Record, Region as Region, Value as Value
from .model.signatures import Signed as Signed
