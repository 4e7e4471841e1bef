"""The actors that take an object's calls, as one process sees them: one does, and the next one takes over."""

from __future__ import annotations

import contextlib
import time
from enum import IntEnum
from typing import Any, NamedTuple

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError

from rayrdma.actors.objects.hosting.gateway import gateways_of
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.refs.head_loss import far_answers
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec, Unavailable, expect_spec
from rayrdma.actors.process.omega import goes_on
from rayrdma.actors.ray_support.head import head
from rayrdma.actors.ray_support.nodes import NAMESPACE, connection, this_machine
from rayrdma.version import FORMAT

PATIENCE, FAR_PATIENCE = 0.01, 1.0
"""Seconds that better ones have to answer, once one of them has. The second number is for objects on several
machines."""
LOOK = 0.005
"""Seconds between two looks at whether its process goes on."""
ANOTHER, GLANCE = 5.0, 0.1
"""Seconds after which a process looks for a better one, and for how long."""
WITHOUT_MANAGER_TIMEOUT_S = 2.0
"""How long the replicas have to respond once the manager has reported that it cannot restart."""
LOST = "the object was lost with its machine"


class Rank(IntEnum):
    """How good an actor is for this process's calls; the least is the best."""

    NEAR_REPLICA = 0
    NEAR_MANAGER = 1
    """It leads at first, so its death costs a take-over, too."""
    FAR_MANAGER = 2
    """Ray starts it again on another machine, and repeats its calls."""
    FAR_REPLICA = 3


class Gateway(NamedTuple):
    """One of them, as it was found.

    Attributes:
        pid: of its process; 0 if that is on another machine.
        leads: whether it is the one that leads at first. When it dies there is enough to wait for.
    """

    actor: Any
    pid: int
    leads: bool


class Gateways:
    """Those of one object. They are asked what they are, so this waits until there is one.

    Args:
        manager: the actor that the object is found by.
    Attributes:
        spec: what the object is made of.
        connection: to Ray, by which they were found.
    Raises:
        RayActorError: the object could not be made.
        EnvironmentProblem: it is of a version of this package that can not work with this one.
    """

    spec: ObjectSpec

    def __init__(self, name: str, manager: Any) -> None:
        self.name, self.manager = name, manager
        self._look_at = 0.0
        self._others: list[Any] = []
        self._ended = False
        self.choose()
        self.connection = connection()
        self._folder = LogDirectory(self.spec.folder(name, this_machine()))

    @property
    def near(self) -> bool:
        """Whether there is one on this machine."""
        return bool(self._chosen.pid)

    def present(self) -> Any:
        """The actor to give calls to: a process here that lives and does not stand still, if there is one."""
        if (now := time.monotonic()) > self._look_at:
            _, pid, leads = self._chosen
            self._look_at = now + LOOK
            gone = pid and (not goes_on(pid) or self._folder.vacated)
            if gone or ((leads or not pid) and now > self._again):
                try:
                    self.choose(None if gone else GLANCE)
                except RayActorError:  # the object was stopped, as calls will say
                    self._ended = True
        return self._chosen.actor

    def expect(self) -> None:
        """Raise ObjectStopped if they are dead, as far as that is known without waiting for them."""
        self.present()
        if self._ended:
            raise ObjectStopped

    def watched(self, answer: ray.ObjectRef) -> ray.ObjectRef:
        """The answer to a call of the present one. It is cancelled if it could never come, for Ray's head is lost."""
        if not self._chosen.pid:
            far_answers.add(answer, self.connection)
        return answer

    def choose(self, patience: float | None = None) -> None:
        """Find the one of the best `Rank`.

        Args:
            patience: seconds after which the present one stays, if none has answered.
        Raises:
            RayActorError: there is none any more.
            Unavailable: the manager cannot restart yet, and no other one responds.
        """
        unavailable: Unavailable | None = None
        found: dict[Rank, Gateway] = {}
        # If this version cannot load the actor's class, Ray accepts only keyword arguments.
        asked = {self.manager.describe.remote(format=FORMAT): self.manager}
        if head().answers():  # else those will do that are known: no call needs the head
            self._others = [actor for name, actor in gateways_of(self.name).items() if name != self.name]
        for actor in self._others:  # Ray tells the user of each call that it makes again, and one that ends is no loss
            asked[actor.describe.options(max_task_retries=0).remote(format=FORMAT)] = actor
        until = None if patience is None else time.monotonic() + patience
        while asked and not (found and self._is_best(min(found))):
            answered, _ = ray.wait(list(asked), timeout=1.0 if until is None else max(0.0, until - time.monotonic()))
            if not answered and until is None:
                head().check()
                continue
            if not answered:
                break
            actor = asked.pop(answered[0])
            try:
                told, machine, *pid = ray.get(answered[0])
            except (RayActorError, ActorUnschedulableError) as error:
                if actor is not self.manager:
                    continue
                if isinstance(error, ActorUnschedulableError):
                    raise ObjectStopped(LOST) from error
                raise
            if isinstance(told, Unavailable):  # the other replicas serve calls without the manager
                unavailable, until = told, until or time.monotonic() + WITHOUT_MANAGER_TIMEOUT_S
                continue
            spec = expect_spec(self.name, told)
            if spec.birth != getattr(self, "spec", spec).birth:  # that one was stopped, and another one has its name
                continue
            self.spec = spec
            until = until or time.monotonic() + (PATIENCE if len(self.spec.machines) == 1 else FAR_PATIENCE)
            here, leads = machine == this_machine(), actor is self.manager
            near, far = (Rank.NEAR_MANAGER, Rank.FAR_MANAGER) if leads else (Rank.NEAR_REPLICA, Rank.FAR_REPLICA)
            found.setdefault(near if here else far, Gateway(actor, pid[0] if here else 0, leads))
        if unavailable is not None and not found and patience is None:
            raise unavailable
        if found or patience is None:
            self._chosen = found[min(found)]
        self._again = time.monotonic() + ANOTHER

    def _is_best(self, rank: Rank) -> bool:
        """Whether no better one can answer any more. One on a machine that is lost would keep everybody waiting."""
        if rank is Rank.FAR_MANAGER:
            return not LogDirectory(self.spec.folder(self.name, this_machine())).membership.has_ids
        if rank is Rank.NEAR_MANAGER:
            return self.spec.replicas <= len(self.spec.machines)
        return rank is Rank.NEAR_REPLICA


def find_again(name: str, birth: str) -> Gateways:
    """The actors of an object, or ObjectStopped if its name is free by now, or that of another one."""
    head().expect()
    with contextlib.suppress(ValueError, RayActorError):
        if (found := Gateways(name, ray.get_actor(name, namespace=NAMESPACE))).spec.birth == birth:
            return found
    raise ObjectStopped
