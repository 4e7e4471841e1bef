"""What a process knows of an object that it has made or found."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Collection
from dataclasses import replace
from typing import Any

import ray
from ray.exceptions import ActorDiedError, ActorUnschedulableError, GetTimeoutError, RayActorError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.objects.client.session_pool import Callers
from rayrdma.actors.objects.code.bundle import NO_CODE
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.hosting.manager_actor import ObjectManagerActor
from rayrdma.actors.objects.hosting.placement import ENDED, end
from rayrdma.actors.objects.hosting.replica_actor import make_replicas, replica_places
from rayrdma.actors.objects.hosting.spec_store import drop, hand_in
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.port_check import expect_open
from rayrdma.actors.objects.persistence.ownership import end_epoch
from rayrdma.actors.objects.persistence.storage_config import tell_that_it_ends, tell_where
from rayrdma.actors.objects.refs.endpoints import RemoteDialer, callers_of, close_callers_of_stopped_actors
from rayrdma.actors.objects.refs.exit_snapshots import snapshot_at_exit
from rayrdma.actors.objects.refs.gateway_selector import Gateways, find_again
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.replica.status import Status
from rayrdma.actors.objects.spec.actor_spec import NotRestored, ObjectSpec, expect_spec
from rayrdma.actors.objects.spec.names import full_name
from rayrdma.actors.ray_support.head import get, head
from rayrdma.actors.ray_support.nodes import NAMESPACE, connection, named, naming_lost, on, this_machine
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.state_machine.context import expect_outside
from rayrdma.transports.ownership import UntrustedPath
from rayrdma.version import FORMAT

CONNECTION_CHECK_S = 1.0
"""Interval at which a wait through Ray checks that this process is still connected."""


class ObjectInfo:
    """It can be sent to any process. On the same machine that one calls the object without asking Ray for anything.

    Nothing is looked for until it is used: replicas load it with their state, and have to get the same each time.

    Args:
        home: the name of the object's folder on this machine, if a part of the object is here.
        gateways: the actors that take its calls; None: they are found when they are needed.
    Attributes:
        spec: what the object is made of; where it was sent to, without the first state and the code.
        address: what its log needs behind the name of a method to know that this object is meant.
        awaited: how many of its calls from event loops are in flight.
    """

    address = ""
    awaited = 0

    def __init__(self, name: str, spec: ObjectSpec, home: str, gateways: Gateways | None = None) -> None:
        self.name, self.spec, self._said_home, self._known = name, spec, home, gateways
        if gateways is not None:
            vars(self)["_home"] = home

    def __reduce__(self) -> Any:
        spec = replace(self.spec, first=b"", code=NO_CODE, present=NO_CODE, regions=())
        return ObjectInfo, (self.name, spec, vars(self).get("_home", self._said_home))

    @cached_property
    def _home(self) -> str:
        """The name of its folder here. It may have been sent from another machine, or stopped since."""
        try:
            if LogDirectory(self._said_home).segments.has_active_set:
                return self._said_home
        except UntrustedPath:  # with Ray, the actor is reached over TCP
            if not ray.is_initialized():
                raise
        return self.gateways.spec.folder(self.name, this_machine())

    def folder(self) -> LogDirectory:
        """What the processes of this machine share of it.

        Raises:
            EnvironmentProblem: none of it is here.
        """
        folder = LogDirectory(self._home)
        if not (folder.segments.has_active_set and folder.membership.ids):
            raise EnvironmentProblem(f"{self.name!r} is on another machine; only processes there can join it")
        return folder

    @cached_property
    def callers(self) -> Callers | None:
        """Those of this process, which ask the leader without Ray; None: only Ray reaches it from here."""
        expect_outside()
        home = self._home
        with contextlib.suppress(EnvironmentProblem, PermissionError):  # it is elsewhere, or belongs to another user
            self.folder()
            return callers_of(self.name, self.spec.birth, home)
        dialer = RemoteDialer(self.gateways)
        return Callers(self.name, dialer, birth=self.spec.birth) if dialer.open else None

    @property
    def gateways(self) -> Gateways:
        """The actors that take its calls.

        Raises:
            ObjectStopped: it was stopped, and there may be another object of that name.
        """
        forks.expect_ray()
        known = self._known
        if known is None or known.connection != connection():
            if known is not None and known.near:
                # else Ray, if it has ended, would be started to look for the object
                LogDirectory(self._home).check_available()
            expect_outside()
            self._known = known = find_again(self.name, self.spec.birth)
            vars(self).setdefault("_home", known.spec.folder(self.name, this_machine()))
        return known

    def expect(self) -> Gateways:
        """The actors that take its calls, if they live.

        Raises:
            ObjectStopped: they do not.
        """
        gateways = self.gateways
        try:
            gateways.choose()
        except RayActorError:
            raise ObjectStopped from None
        return gateways

    def expect_alive(self) -> None:
        """Raise ObjectStopped, MajorityLost or Moved if the actor is known to be gone. It need not respond."""
        gateways = self.gateways
        gateways.expect()
        if gateways.near:
            LogDirectory(self._home).check_available()

    def spec_to_begin(self) -> ObjectSpec:
        """What the object is made of, with the first state, which a replica needs.

        Raises:
            ObjectStopped: there is no such object any more.
        """
        told, *_ = ray.get(self.expect().present().describe.remote(FORMAT, True))
        return expect_spec(self.name, told)

    def addressed(self, call: WaitCall) -> WaitCall:
        """A call as the object's log takes it."""
        return call

    def wait(self, call: WaitCall, timeout: float) -> Any:
        """The answer to a read, as soon as it is not the one that was seen.

        Raises:
            GetTimeoutError: there is none after so many seconds.
        """
        if self.callers is not None:
            return self.callers.wait(self.addressed(call), timeout)
        until, answer = time.monotonic() + timeout, None
        while answer is None:  # it has taken long, so this is to be asked again
            left = max(0.0, until - time.monotonic())
            answer = get(self._wait_by_ray(call), left)
        return answer

    async def wait_in_loop(self, call: WaitCall) -> Any:
        """The same for an event loop, which goes on meanwhile."""
        if self.callers is not None:
            return await self.callers.wait_in_loop(self.addressed(call))
        while True:
            connected, waiting = connection(), asyncio.ensure_future(self._wait_by_ray(call).as_future())
            try:
                while not (await asyncio.wait([waiting], timeout=CONNECTION_CHECK_S))[0]:
                    if connection() != connected:  # Ray never resolves the ObjectRefs of an earlier connection
                        raise ObjectStopped("this process has left the Ray that the actor was in")
            finally:
                waiting.cancel()
            if (answer := waiting.result()) is not None:
                return answer

    def _wait_by_ray(self, call: WaitCall) -> ray.ObjectRef:
        gateways = self.gateways
        return gateways.watched(gateways.present().wait.remote(ENCODE(self.addressed(call))))

    def status(self) -> Status:
        """How it is."""
        try:
            return get(self.gateways.present().status.remote())  # type: ignore[no-any-return]
        except ActorDiedError:
            raise ObjectStopped from None

    def stop(self) -> None:
        """End it, for everybody."""
        try:
            manager = self.gateways.manager
            head().expect()
            ray.get(manager.stop.remote(), timeout=ENDED)
        except ObjectStopped:
            return
        except (ActorDiedError, GetTimeoutError):  # its machine is busy, or lost: Ray may start it again after a minute
            with contextlib.suppress(ValueError):
                if ray.get_actor(self.name, namespace=NAMESPACE) != manager:  # it was stopped before, and made anew
                    return
            end(self.name)
            drop(self.spec)
            if (storage := self.gateways.spec.storage) is not None:
                end_epoch(storage)
        except RayTaskError as error:  # its one line, without Ray's traceback
            raise error.cause from None
        ray.kill(manager)
        LogDirectory(self._home).remove()
        close_callers_of_stopped_actors()
        if (callers := vars(self).get("callers")) is not None:  # they may be connected to another node
            callers.close()


def of_all(name: str, there: Collection[str]) -> ObjectInfo | None:
    """The object of this name that every job finds: it was made without a name, or before there were namespaces."""
    info = find(name) if name in there else None
    return info if info is not None and info.spec.namespace is None else None


def find(name: str) -> ObjectInfo:
    """The object of this full name.

    Raises:
        UsageError: this is inside a replicated method.
        ValueError: there is none, as `ray.get_actor` says it.
    """
    expect_outside()
    forks.expect_ray()
    head().expect()
    try:
        manager = ray.get_actor(name, namespace=NAMESPACE)
    except ValueError as error:
        raise ValueError(f"there is no replicated actor {name!r}") from error
    return _info(name, Gateways(name, manager))


def _info(name: str, gateways: Gateways) -> ObjectInfo:
    return ObjectInfo(name, gateways.spec, gateways.spec.folder(name, this_machine()), gateways)


def make(
    name: str, spec: ObjectSpec, directory: Directory, get_if_exists: bool, meant_to_end: bool = False
) -> ObjectInfo:
    """Make an object, or get the one that has this name.

    Args:
        name: without its namespace, which the ``spec`` has.
        directory: lets the actor's processes find and create other actors.
        meant_to_end: whether its user knows that it is not stored.
    Raises:
        EnvironmentProblem: a machine was lost meanwhile, or what is stored can not be had.
        UsageError: that is of another kind.
        ValueError: the name is taken, as Ray's own actors say it.
    """
    there, short, name = named(), name, full_name(spec.namespace or "", name)
    new = name not in there
    if new and get_if_exists and (older := of_all(short, there)) is not None:
        return expect_kind(older, spec.kind)
    try:
        info = _start(name, spec, directory, get_if_exists, new)
    except Exception:
        drop(spec)
        raise
    if info.spec.birth != spec.birth:
        drop(spec)
    expect_kind(info, spec.kind)
    if new and info.spec.machines[0] == this_machine():
        try:
            expect_open(info.folder().segments.shares)
        except EnvironmentProblem:  # it would never answer
            if spec.storage is None:
                info.stop()
            else:  # `stop` would delete what has just been restored
                end(name)
                folder = info.folder()
                ray.kill(info.gateways.manager)
                folder.remove()
                drop(spec)
            raise
    if spec.storage is not None:
        tell_where(name, info.spec.storage, spec.storage)
        snapshot_at_exit(name)
    elif new and spec.namespace is not None and not meant_to_end:  # who gives it no name does not want it back
        tell_that_it_ends(name)
    return info


def _start(name: str, spec: ObjectSpec, directory: Directory, get_if_exists: bool, new: bool) -> ObjectInfo:
    """Have Ray start the actors of an object, unless there are some; ``new``: there were none a moment ago."""
    options = on(spec.machines[0]) | {"get_if_exists": get_if_exists}
    if len(spec.machines) > 1:  # when this machine is lost, it goes on elsewhere
        # An actor that needs nothing would come to any machine at first, whatever its strategy: this needs one byte.
        options |= {"scheduling_strategy": NodeAffinitySchedulingStrategy(spec.machines[0], soft=True), "memory": 1}
    try:
        manager = ObjectManagerActor.options(name=name, **options).remote(name, hand_in(spec), directory)
    except ValueError as error:
        raise taken(name) from error
    if new and spec.storage is None:  # they start while it does; what is stored may not come
        make_replicas(name, replica_places(name, spec, dict(enumerate(spec.machines)), spec.machines[0]), directory)
    try:
        return _info(name, Gateways(name, manager))
    except (RayActorError, ActorUnschedulableError):
        if new:  # it could not be made; one that was there keeps what it has
            end(name)
        with naming_lost(spec.machines, f"{name!r} was made"):
            raise
    except NotRestored:
        if new:
            end(name)
        ray.kill(manager)
        raise


def taken(name: str) -> ValueError:
    """The error of a name that is taken, as Ray's own actors say it."""
    return ValueError(f"there is a replicated actor {name!r} already; say get_if_exists=True to get it")


def expect_kind(info: ObjectInfo, kind: str) -> ObjectInfo:
    """An object, if it is of this kind. Else this raises UsageError."""
    if info.spec.kind != kind:
        raise UsageError(
            f"{info.name!r} is the name of a {info.spec.kind}, not of a {kind}; take another name, or ask for that one"
        )
    return info
