"""Checks that a replica's lock is never held in a request to Ray's head, unless a method blocks on Ray (rule O8)."""

import sys
from inspect import unwrap
from traceback import walk_stack

from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.testing.world.ray_control_store import Worker


def forbid_head_requests_under_lock(world):
    """Watch all further requests. Return a list that gets the calling functions of each one that breaks the rule."""
    violations = []
    request = Worker.request

    def checked_request(worker):
        frames = [frame for frame, _ in walk_stack(sys._getframe(1))]
        is_in_method = any(frame.f_code is unwrap(ActorMachine.execute).__code__ for frame in frames)
        if not is_in_method and any(_holds_lock(frame, world.kernel.current) for frame in frames):
            violations.append(" < ".join(frame.f_code.co_qualname for frame in frames))
        return request(worker)

    world.linker.patch(Worker, "request", checked_request)
    return violations


def _holds_lock(frame, fiber):
    """Return whether a frame leads to a supervisor whose lock the fiber holds."""
    if not str(frame.f_globals.get("__name__")).startswith(ReplicaSupervisor.__module__.rpartition(".")[0]):
        return False
    variables = frame.f_locals
    owner = variables.get("self")
    candidates = owner, variables.get("supervisor"), getattr(owner, "_supervisor", None)
    locks = (getattr(each, "lock", None) for each in candidates if isinstance(each, ReplicaSupervisor))
    return any(lock is not None and lock._owner is fiber for lock in locks)
