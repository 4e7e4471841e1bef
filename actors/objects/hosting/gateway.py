"""How an actor takes the calls that come through Ray; `remote_calls` tells what happens in one.

It keeps nothing that can not be lost: when it dies, Ray starts it again and repeats the calls, and the log knows
which of them were carried out. So an ObjectRef outlives every leader.
"""

from __future__ import annotations

import contextlib
import inspect
import math
import os
import runpy
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Any, TypeAlias

import msgspec
import ray
from ray.exceptions import ActorUnschedulableError, GetTimeoutError, RayActorError
from ray.util.metrics import Histogram

import rayrdma.version
from rayrdma.actors.objects.client.blocking import LogClient, result
from rayrdma.actors.objects.client.session_pool import Callers
from rayrdma.actors.objects.code.importer import ObjectModules
from rayrdma.actors.objects.code.upgrade_dry_run import try_upgrade
from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.hosting.forwarding import Forwarder
from rayrdma.actors.objects.hosting.reorder_buffer import Turns
from rayrdma.actors.objects.node.dialing import LocalDialer
from rayrdma.actors.objects.node.errors import MajorityLost, ObjectStopped
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.membership import ReplicaId
from rayrdma.actors.objects.node.port_check import closed
from rayrdma.actors.objects.node.segments import MachineShares
from rayrdma.actors.objects.persistence.ownership import expect_stored_here
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.replica.runner import LocalReplica
from rayrdma.actors.objects.replica.status import ALL, NO_PART, Failure, ReplicaStatus, Status, local_failures, may_lose
from rayrdma.actors.objects.replica.supervisor import RESTART_JOB
from rayrdma.actors.objects.replica.wal_writer import JOB as STORAGE_JOB
from rayrdma.actors.objects.replica.watchdog import Watchdog
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.actors.process.omega import is_ending
from rayrdma.actors.ray_support.head import HeadLost, head
from rayrdma.actors.ray_support.nodes import actors_of, addresses, draining, this_machine
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.interface import OtherCode
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.consensus.sessions import AskAgain
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.serde.calls import make_portable
from rayrdma.transports.service import Serves
from rayrdma.transports.tcp import TcpServer
from rayrdma.version import FORMAT, VERSION

CALLS, THREADS = "calls", 32
"""Ray's concurrency group for calls that may have to wait for others, and how many of them can do so at a time."""
WAITS = "waits"
"""The same for those that wait for a change."""
OVERVIEW = "overview"
"""Ray's concurrency group for `status`, which asks the other actors, while they may ask this one."""
WAITING, TURN = 24, 0.2
"""So many calls may wait for those before them; others only for so many seconds. Then Ray makes them again."""
ANSWERS = 1.0
"""Seconds that the other actors have to answer `status`."""
SHORT_LIFE = 2.0
"""Seconds after which it was not the log that has ended a process: that would do so at once."""
ENOUGH, LARGE = 2, 1 << 26
"""So many replicas on one machine hold a state of so many bytes. Ray starts one again that is lost."""

BOUNDS = [0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 1.0]
"""Upper bounds, in seconds, of the buckets in which the metric counts calls."""

Names: TypeAlias = tuple[str, ...]
"""Names of a call's keyword arguments, if these come one by one, so that Ray resolves ObjectRefs among them."""
_decode_call = msgspec.msgpack.Decoder(tuple[Command | ReadCall, Names]).decode
_decode_filled = msgspec.msgpack.Decoder(Command).decode
_decode_wait = msgspec.msgpack.Decoder(WaitCall).decode


method = inspect.unwrap(ray.method)
"""Programs that use Ray Client get another one there, which refuses some options."""


class Gateway:
    """Takes those calls: what the actors `ObjectManager` and `ReplicaHost` have in common.

    Args:
        name: of the object.
        spec: of the object.
        folder: of its log.
        directory: starts the background services that find and create other actors.
    """

    def __init__(self, name: str, spec: ObjectSpec, folder: LogDirectory, directory: Directory) -> None:
        self._name, self._spec, self._folder, self._directory = name, spec, folder, directory
        self._replica: LocalReplica | None = None
        self._excluded = ""  # why there is none, for as long as this process lives
        self._refusal: EnvironmentProblem | None = None  # why this process cannot describe the actor
        self._seconds = Histogram(
            "rayrdma_call_seconds",
            "From a call's arrival to its answer, after its commit.",
            BOUNDS,
            ("object",),
        )
        self._seconds.set_default_tags({"object": name})
        self._clients = threading.local()  # each thread asks by itself
        self._turns = Turns(self._ask_now, WAITING, TURN)
        self._server: TcpServer | None = None
        self._watchdog: Watchdog | None = None

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def describe(self, format: int, begins: bool = False) -> tuple[ObjectSpec | EnvironmentProblem | str, str, int]:
        """What the object is made of, or why there is none, and the machine and the process that this actor is on.

        Whose version of this package can not work with this one is only told which one this is.

        Args:
            begins: whether the first state is to be told, too. It may be large.
        """
        if format != FORMAT:
            return f"{VERSION} (format {FORMAT})", this_machine(), os.getpid()
        if (refusal := self._refuse()) is not None:
            return refusal, this_machine(), os.getpid()
        replica = self._replica  # which may leave meanwhile, here as below
        present = replica.version if replica is not None else b""
        spec = self._spec if begins else replace(self._spec, first=b"")
        machine = "" if self._folder.vacated else this_machine()  # callers there are to go elsewhere, too
        return spec.upgraded(present), machine, os.getpid()

    def _refuse(self) -> EnvironmentProblem | None:
        """Return the error that a lookup gets instead of the actor, if there is one."""
        return self._refusal or (ObjectStopped() if self._has_lost_memories() else None)

    def _has_lost_memories(self) -> bool:
        """Return whether all memories were on this node, and their directory has been removed."""
        return len(self._spec.machines) == 1 and self._folder.removed

    @method(concurrency_group=OVERVIEW)  # type: ignore[untyped-decorator]
    def shares(self) -> MachineShares:
        """Which machine has what of the object, and where processes that have no part of it reach that."""
        folder = self._folder.reload()
        folder.check_available()
        if not folder.segments.single_node:
            return folder.segments.shares
        if self._server is None:  # so far, nobody has called from another machine
            secret, endpoint = secrets.token_hex(16), f"tcp://{ray.util.get_node_ip_address()}:*"
            self._server = TcpServer(
                endpoint,
                lambda process: secret,
                no_memory,
                folder.membership.live_socket_path,
                report=lambda job, error: background_failures.update(
                    self._spec.origin, job, error
                ),  # a restore changes it
            )
            self._address = f"{self._server.address}|{secret}"
        return (msgspec.structs.replace(folder.segments.shares[0], address=self._address),)

    @method(concurrency_group=CALLS, retry_exceptions=[AskAgain])  # type: ignore[untyped-decorator]
    def open(self, nonce: str) -> int:
        """Open a session for one caller: the same again for the same nonce."""
        with self._moving():
            return self._client().open(nonce)

    def call(self, call: bytes) -> Any:
        """The answer to a `Command` that is in the log by now, if no leader has died; or to a `ReadCall`."""
        request, _ = _decode_call(call)
        began = time.perf_counter()
        # else the leader may be elsewhere, and not told
        here = self._folder.segments.single_node or isinstance(request, ReadCall)
        replica = self._replica
        answer = replica.calls.read(request) if replica is not None and here else None
        if answer is None:
            answer = self._client().ask(request, turn=math.inf)
        self._seconds.observe(time.perf_counter() - began)
        return _result(answer)

    # Ray repeats a call that came too early, and has a thread for the other one meanwhile.
    @method(concurrency_group=CALLS, retry_exceptions=[AskAgain])  # type: ignore[untyped-decorator]
    def call_in_turn(self, call: bytes, *args: Any) -> Any:
        """The same for a call that may have to wait for others, and may come with arguments that Ray has resolved."""
        request, names = _decode_call(call)
        if args:
            first = len(args) - len(names)
            arguments = self._spec.pack(args[:first], dict(zip(names, args[first:], strict=True)))
            request = msgspec.structs.replace(request, arguments=arguments)
        began = time.perf_counter()
        answer = self._turns.answer(request) if isinstance(request, Command) else self._ask_now(request)
        self._seconds.observe(time.perf_counter() - began)
        try:
            return _result(answer)
        except NotHere as moved:
            if not (isinstance(request, Command) and "@" in request.method):
                raise
            ticket = moved.ticket
        return _result(self._forwarder.answer(request, ticket))

    @cached_property
    def _forwarder(self) -> Forwarder:
        return Forwarder(Callers(self._name, LocalDialer(self._folder)), self._spec.birth)

    def _ask_now(self, request: Command | ReadCall) -> Any:
        with self._moving():
            replica = self._replica
            answer = replica.calls.ask(request) if replica is not None else None
            return self._client().ask(request) if answer is None or isinstance(answer, AskAgain) else answer

    @method(concurrency_group=WAITS, retry_exceptions=[AskAgain])  # type: ignore[untyped-decorator]
    def wait(self, call: bytes) -> bytes | None:
        """The answer to a `WaitCall`; None: there is no other one yet, and this has taken long."""
        with self._moving():
            return self._client().ask(_decode_wait(call))  # type: ignore[no-any-return]

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def fill(self, command: bytes) -> None:
        """Let the calls go on that wait for this `Command`, or for one before it, which may never have come."""
        self._client().fill(_decode_filled(command))

    def _may_hold(self) -> bool:
        """Whether a replica can begin here. A call may end the process that carries it out, and does so again then.

        So some seconds pass between two such ends, in which the object can be looked at, and stopped.
        """
        born = self._folder.path / f"born-{ray.get_runtime_context().get_actor_id()}"  # its name would take a message
        short = born.exists() and -1 < time.time() - born.stat().st_mtime < SHORT_LIFE
        born.touch()
        return not short

    def _hold(self, claim_id: Callable[[], ReplicaId]) -> None:
        """Hold a replica here, unless this machine lacks something that the object's class needs."""
        # else the actor that has the memories here has one
        if self._spec.is_pool and self._folder.segments.single_node:
            self._watchdog = self._watchdog or Watchdog(self._folder.path, actor_id=self._spec.origin)
        try:
            if self._spec.storage is not None and len(self._spec.machines) > 1:
                expect_stored_here(self._spec.storage)
            self._replica = LocalReplica(
                self._folder, self._spec, claim_id, modules=ObjectModules(), directory=self._directory
            )
        except OtherCode as error:
            self._excluded = str(error)
            background_failures.report(self._spec.origin, "class loading", error)

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def snapshot(self) -> bytes | None:
        """The state that the replica here has now; None: there is none."""
        replica = self._replica
        return None if replica is None else replica.snapshot()

    @method(concurrency_group=CALLS, max_task_retries=0)  # type: ignore[untyped-decorator]
    def checkpoint(self) -> None:
        """Store a snapshot now, if the replica here leads."""
        if (replica := self._replica) is not None:
            replica.checkpoint()

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def try_upgrade(self, version: bytes, state: bytes, timeout: float) -> int | bytes | str:
        """What an upgrade would make of a state here: see `rayrdma.actors.objects.api.upgrade`."""
        return try_upgrade(self._spec.code, version, state, timeout)

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def versions(self) -> tuple[int, str, str]:
        """This process, its version of this package, and that which another one would have that began now."""
        return os.getpid(), VERSION, runpy.run_path(rayrdma.version.__file__)["VERSION"]

    @method(concurrency_group=CALLS, max_task_retries=0)  # type: ignore[untyped-decorator]
    def replicas(self, members: str = "") -> list[ReplicaStatus]:
        """What the replica here knows of itself, if there is one."""
        if self._excluded:
            return [ReplicaStatus(NO_PART, os.getpid(), False, 0, 0.0, (), self._excluded)]
        replica = self._replica
        if replica is None and (cause := background_failures.failures(self._spec.origin).get(RESTART_JOB)):
            return [ReplicaStatus(NO_PART, os.getpid(), False, 0, 0.0, (), cause, restarting=True)]
        return [] if replica is None else [replica.reporter.status(members)]

    @method(concurrency_group=CALLS, max_task_retries=0)  # type: ignore[untyped-decorator]
    def failures(self) -> list[Failure]:
        """Return the background jobs that are failing in this process."""
        replica = self._replica
        return local_failures(self._spec.origin) + ([] if replica is None else replica.reporter.member_failures())

    @method(concurrency_group=OVERVIEW)  # type: ignore[untyped-decorator]
    def status(self, members: str = "") -> Status:
        """How the object is, as far as its actors answer; and these ``members`` of a pool: see `pool_status`."""
        folder, here = self._folder.reload(), addresses()
        told = self._ask_all(members)
        known = [replica for said in told.values() for replica in said or ()]
        pids = {folder.membership.pid(process) or 0 for process in folder.membership.registered()}
        pids -= {replica.pid for replica in known}
        joined = tuple(sorted(pid for pid in pids if not is_ending(pid)))
        answering = [len(share.memories) for share in folder.segments.shares if not closed(share, ANSWERS)]
        staying = {share.machine for share in folder.segments.shares} & here.keys() - draining()
        holds = None not in told.values() and all(replica.process != NO_PART for replica in known)
        led = not self._spec.replicas or bool(joined) or any(replica.leads for replica in known)
        failures = self._collect_failures({actor for actor, said in told.items() if said is not None})
        return Status(
            name=self._name,
            kind=self._spec.kind,
            machines=tuple(here.get(share.machine, "one that is lost") for share in folder.segments.shares),
            memories=self._spec.memories,
            silent=self._spec.memories - sum(answering),
            applied=max((replica.applied for replica in known), default=0),
            replicas={actor: said[0] if said else None for actor, said in told.items() if said != []},
            joined=joined,
            leaders=max((replica.leaders for replica in known), key=lambda leaders: leaders[-1:], default=()),
            storage="" if self._spec.storage is None else self._spec.storage.where,
            moved=self._spec.moved,
            may_lose=may_lose(answering, self._spec.memories),
            lacks=self._lacks(len(staying)),
            whole=holds
            and led
            and len(answering) == len(staying) == len(self._spec.machines)
            and self._are_enough(known, folder)
            and not any(failure.job == STORAGE_JOB for failure in failures),
            failures=failures,
        )

    def _collect_failures(self, responsive: Collection[str]) -> tuple[Failure, ...]:
        """Return the background jobs that are failing in the Ray actors of these names."""
        actors = [gateway for name, gateway in gateways_of(self._name).items() if name in responsive]
        if len(self._spec.machines) > 1:  # the TCP servers, and a pool's watchdogs, run beside the memories
            actors += actors_of(self._name, r"/memory-\d+").values()
        return failures_in(actors)

    def _lacks(self, machines: int) -> str:
        """What the object waits for while it has only so many machines that stay."""
        lacking = len(self._spec.machines) - machines
        if not lacking:
            return ""
        if self._folder.segments.single_node or not self._spec.replicas:
            return "a machine that is not lost or drained, but it can not move"
        needs = self._spec.needs.words
        return f"{lacking} more machine{'s' * (lacking > 1)}{needs and f' with {needs}'} and room for it"

    def _are_enough(self, replicas: list[ReplicaStatus], folder: LogDirectory) -> bool:
        """Whether these are as many as the object is to have, and as far apart. Of a large state fewer are held."""
        shares = folder.segments.shares
        held = sum(any(replica.process in range(*share.ids) for replica in replicas) for share in shares)
        if held < min(self._spec.replicas, len(shares)):
            return False
        large = self._folder.segments.single_node and any(replica.size > LARGE // 2 for replica in replicas)
        return len(replicas) >= (min(ENOUGH, self._spec.replicas) if large else self._spec.replicas)

    def _ask_all(self, members: str = "") -> dict[str, list[ReplicaStatus] | None]:
        """What each of the object's actors says of its replica; None: it does not answer."""
        asked = {actor: gateway.replicas.remote(members) for actor, gateway in gateways_of(self._name).items()}
        ray.wait(
            list(asked.values()),
            num_returns=len(asked),
            timeout=ANSWERS * (5 if members == ALL and self._spec.is_pool else 1),
        )
        return {actor: _response(call) for actor, call in asked.items()}

    @method(concurrency_group=OVERVIEW)  # type: ignore[untyped-decorator]
    def expect_replica(self) -> None:
        """Raise OtherCode if no replica is left, and none will come, or HeadLost: then nobody answers any more."""
        if not head().check():
            return
        # a process that has joined the object holds one, too
        if not self._excluded or list(self._folder.membership.alive()):
            return
        if all(said and said[0].process == NO_PART and not said[0].restarting for said in self._ask_all().values()):
            raise OtherCode(self._excluded)

    @contextlib.contextmanager
    def _moving(self) -> Iterator[None]:
        """While this machine is being lost, have Ray make the call again: it starts this actor on another one."""
        try:
            yield
        except (MajorityLost, OtherCode, HeadLost):
            raise
        except EnvironmentProblem:
            if self._folder.segments.single_node:
                raise
            raise AskAgain from None

    def _client(self) -> LogClient:
        if not hasattr(self._clients, "mine"):
            self._clients.mine = LogClient(
                LocalDialer(self._folder),
                lambda: replica.leader if (replica := self._replica) else None,
                self.expect_replica,
            )
        client: LogClient = self._clients.mine
        return client


def _result(answer: Any) -> Any:
    """Return what the method returned, or raise its exception in a form that Ray can send to the caller."""
    try:
        return result(answer)
    except Exception as error:
        make_portable(error)
        raise


def no_memory(part: int, process: int) -> Serves:
    """Raise LookupError: only memories of objects on several machines are reached from others."""
    raise LookupError(part)


def gateways_of(name: str) -> dict[str, Any]:
    """The actors that take an object's calls, by their names; first the one that it is found by."""
    forks.expect_ray()
    return actors_of(name, r"(/replica-\d+)?")


def failures_in(actors: Iterable[Any]) -> tuple[Failure, ...]:
    """Return the background jobs that are failing in these Ray actors, skipping those that do not respond."""
    calls = [actor.failures.options(max_task_retries=0).remote() for actor in actors]
    ray.wait(calls, num_returns=len(calls), timeout=ANSWERS)
    return tuple(failure for call in calls for failure in _response(call) or ())


def _response(call: ray.ObjectRef) -> list[Any] | None:
    """Return a Ray actor's response, or None if there is none, as while the actor restarts."""
    try:
        return ray.get(call, timeout=0)  # type: ignore[no-any-return]
    except (RayActorError, ActorUnschedulableError, GetTimeoutError):
        return None


TAKES_CALLS: dict[str, Any] = {
    "num_cpus": 0,
    "enable_task_events": False,  # they take time, and would call each method "call"
    "max_restarts": -1,
    "max_task_retries": -1,
    "concurrency_groups": {CALLS: THREADS, WAITS: THREADS, OVERVIEW: 1},
    # The log has the order; Ray's own stands still for 30 s if a call is cancelled.
    "allow_out_of_order_execution": True,
}
"""What Ray has to know of an actor that is a `Gateway`."""
