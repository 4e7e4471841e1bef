"""Refusing whatever a test has obtained from a simulation that has ended. It would otherwise start a real Ray."""

from __future__ import annotations

import sys
import uuid
import weakref
from collections.abc import Callable
from functools import cache, wraps
from types import FrameType
from typing import Any

import ray

from rayrdma.framework.api import handle
from rayrdma.framework.api.joined import Joined
from rayrdma.framework.api.subscriptions import watch
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import PooledRef
from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.object_ref import DirectObjectRef
from rayrdma.framework.primitives.group import Membership
from rayrdma.framework.replica.local_calls import LocalCalls
from rayrdma.model.errors import UsageError
from rayrdma.testing.world.kernel import ENDED
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.ray_objects import SimulatedObjectRef

PICKLING_PACKAGES = ("pickle", "copy", "copyreg", "cloudpickle", "ray")
_running: set[str] = set()
"""The id of the running simulation. It is random, because two runs of one seed create actors with the same ids."""


def install(linker: Linker) -> None:
    """Make the simulation's handles, groups, joined replicas, watches and references unusable once it has ended."""
    run_id, obtained = uuid.uuid4().hex, weakref.WeakSet[Any]()
    calls = weakref.WeakSet[DirectCall]()

    def end() -> None:
        _running.clear()
        for call in list(calls):
            call.is_seen = True  # its unfetched error would otherwise be logged during a later test
        for each in list(obtained):
            each.__class__ = _ended_class(each.__class__)

    def checked_watch(*args: Any) -> Callable[[], None]:
        stop = watch(*args)
        return lambda: _call_if_running(run_id, stop, ())

    _running.add(run_id)
    linker.on_unlink(end)
    linker.patch(handle, "watch", checked_watch)
    for kind in CallRouter, ActorRef, Joined, Membership, LocalCalls, DirectObjectRef:
        linker.patch(kind, "__init__", _recording(vars(kind)["__init__"], obtained))
    linker.patch(DirectCall, "__init__", _recording(DirectCall.__init__, calls))
    for reference in ActorRef, PooledRef, SimulatedObjectRef:
        linker.patch(reference, "__reduce__", _reducing_with_id(vars(reference)["__reduce__"], run_id))


def _recording(initialize: Callable[..., None], obtained: weakref.WeakSet[Any]) -> Callable[..., None]:
    def record(self: object, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)
        obtained.add(self)

    return record


@cache
def _ended_class(kind: type) -> type:
    def refuse(self: object, name: str) -> Any:
        if name == "__class__":  # isinstance reads this
            return type(self)
        # Only a repr may read these. Any other caller could go on to start a thread or a real Ray.
        if name in ("ref", "name", "spec", "call", "_real") and _is_in_repr(sys._getframe(1)):
            return object.__getattribute__(self, name)
        raise UsageError(ENDED)

    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}  # a repr shows these
    return type(kind.__name__, (kind,), {"__getattribute__": refuse, "__slots__": (), **names})


def _is_in_repr(frame: FrameType) -> bool:
    """Return whether a frame belongs to a ``__repr__``, or to a property that one reads."""
    return any(each and each.f_code.co_name == "__repr__" for each in (frame, frame.f_back))


def _reducing_with_id(reduce: Callable[[Any], tuple[Any, ...]], run_id: str) -> Callable[[Any], tuple[Any, ...]]:
    """Add the simulation's id to the test's own pickles. The framework's stay inside, and depend only on the seed."""

    def reduce_with_id(reference: object) -> tuple[Any, ...]:
        frame: FrameType | None = sys._getframe(1)
        while frame and (package := frame.f_globals.get("__name__", "").partition(".")[0]) in PICKLING_PACKAGES:
            frame = frame.f_back
        return reduce(reference) if package == "rayrdma" else (_call_if_running, (run_id, *reduce(reference)))

    return reduce_with_id


def _call_if_running(run_id: str, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    if run_id not in _running:
        raise UsageError(ENDED)
    return function(*args)


@cache
def guard_real_ray() -> None:
    """Make Ray's functions refuse a simulated reference from now on. They would start Ray before they looked at it."""
    for name in "get", "wait", "cancel":
        setattr(ray, name, _refusing_simulated_refs(getattr(ray, name)))


def _refusing_simulated_refs(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def checked(*args: Any, **kwargs: Any) -> Any:
        for argument in *args, *kwargs.values():
            classes = {*map(type, argument if isinstance(argument, list) else [argument])}
            if not _running and classes & {SimulatedObjectRef, _ended_class(DirectObjectRef)}:
                raise UsageError(ENDED)
        return function(*args, **kwargs)

    return checked
