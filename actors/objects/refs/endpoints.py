"""For who calls an object from where it has no part: another machine, a container, another user's process."""

from __future__ import annotations

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError, RayError

from rayrdma.actors.objects.client.session_pool import Callers
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.node.dialing import Dialer, LocalDialer, connect_over_tcp
from rayrdma.actors.objects.node.errors import MajorityLost, ObjectStopped
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.port_check import OPENING, closed
from rayrdma.actors.objects.node.segments import MachineShares
from rayrdma.actors.objects.refs.gateway_selector import Gateways, find_again
from rayrdma.actors.ray_support.head import get
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.transports.tcp import TcpCaller

MAX_CACHED_CALLERS = 256


class RemoteDialer:
    """A `Dialer` for an actor that has no usable directory on this node. It reaches every replica over TCP."""

    moved = prefers_local_reads = single_node = False

    def __init__(self, gateways: Gateways) -> None:
        self._gateways = gateways
        self._shares: MachineShares = get(gateways.present().shares.remote())
        self._asked: ray.ObjectRef | None = None

    @property
    def open(self) -> bool:
        """Whether nothing between here and the object keeps connections away."""
        return all(closed(share, OPENING) is None for share in self._shares)

    def reload(self) -> RemoteDialer:
        """It finds by itself what has changed."""
        return self

    def pid(self, process: int) -> None:
        """No process is known here."""

    def next_candidate(self, process: int) -> int:
        """Whom to ask who leads: a process of one machine after the other."""
        firsts = sorted(share.ids[0] for share in self._shares)
        return next((first for first in firsts if first > process), firsts[0])

    def nearest(self) -> int:
        """Any process, for none is near."""
        return self.next_candidate(-1)

    def connect(self, process: int) -> TcpCaller:
        """Whoever wants something of a process begins so.

        Raises:
            OSError: it was on a machine that is lost.
        """
        return connect_over_tcp(self._shares, process)

    def check_available(self) -> None:
        """Nobody answers: find out from Ray, without waiting for it, whether the object is somewhere else by now.

        Raises:
            MajorityLost: nothing can be decided any more.
            ObjectStopped: it was stopped.
        """
        if self._gateways.connection != connection():  # its actors and ObjectRefs are of no use any more
            if not ray.is_initialized():  # none is started for it
                raise ObjectStopped("the object is on another machine, and this process has left its Ray")
            self._gateways, self._asked = find_again(self._gateways.name, self._gateways.spec.birth), None
        if self._asked is None:
            self._asked = self._gateways.present().shares.remote()
        if not ray.wait([self._asked], timeout=0)[0]:
            return
        asked, self._asked = self._asked, None
        try:
            self._shares = ray.get(asked)
        except MajorityLost:
            raise
        except (RayActorError, ActorUnschedulableError):
            try:
                self._gateways.choose()
            except ObjectStopped:
                raise
            except RayActorError:
                raise ObjectStopped from None
        except RayError:
            pass  # the next time it may know


class RelocatingDialer(LocalDialer):
    """A `LocalDialer` that hands over to a `RemoteDialer` when the actor moves off this node.

    Args:
        directory: the actor's shared-memory directory on this node.
        name: the actor's name, by which it is looked up after a move.
        instance_id: identifies the actor's instance, so that a newer actor of the same name is not mistaken for it.
    """

    def __init__(self, directory: LogDirectory, name: str, instance_id: str) -> None:
        super().__init__(directory)
        self._name, self._instance_id = name, instance_id

    @property
    def moved(self) -> bool:
        """Whether the actor has left this node, or its log has moved to other memories."""
        return self.directory.vacated or super().moved

    def reload(self) -> Dialer:
        """Return a dialer for the current placement: a remote one if the actor has left and Ray is usable."""
        if self.directory.vacated and ray.is_initialized() and not forks.ray_stayed:
            return RemoteDialer(find_again(self._name, self._instance_id))
        return RelocatingDialer(self.directory.reload(), self._name, self._instance_id)


_callers: dict[str, Callers] = {}
"""By folder, the least recently requested first."""


def callers_of(name: str, birth: str, folder: str) -> Callers:
    """Return this process's callers for the actor that has this folder here. All its handles share them."""
    if (callers := _callers.pop(folder, None)) is None:
        close_callers_of_stopped_actors()
        callers = Callers(name, RelocatingDialer(LogDirectory(folder), name, birth), birth=birth)
    callers = _callers.setdefault(folder, callers)
    for oldest in list(_callers)[:-MAX_CACHED_CALLERS]:
        _callers.pop(oldest, None)
    return callers


def close_callers_of_stopped_actors() -> None:
    """Close this process's connections to the actors on this node that were stopped or lost."""
    for folder, callers in _callers.copy().items():
        if callers.close_if_gone():
            _callers.pop(folder, None)
