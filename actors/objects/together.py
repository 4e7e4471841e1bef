"""One step over several objects that share a pool."""

from __future__ import annotations

from typing import Any

import ray

from rayrdma.actors.objects.handle import Handle, Method
from rayrdma.actors.objects.member_info import MemberInfo
from rayrdma.actors.objects.ready_made import as_call
from rayrdma.model.errors import UsageError
from rayrdma.replication.machine import is_inside
from rayrdma.replication.members import apart
from rayrdma.replication.packing import unpack
from rayrdma.replication.pool import TOGETHER
from rayrdma.replication.roster import NotHere


def together(*calls: Any, timeout: float | None = None) -> list[Any]:
    """Make calls of objects that share a pool in one step: ``together((a.take, 3), (b.put, 3))``.

    Nobody sees some of them without the others. If one raises an exception, so does this, and none has changed or sent
    anything.

    Args:
        calls: each is a tuple of a method and its arguments, or a `functools.partial`. Ready-made objects take the
            methods that they take as messages.
        timeout: seconds after which this raises GetTimeoutError. The step may be carried out all the same.
    Returns:
        What each has returned.
    Raises:
        UsageError: the objects are not in one pool.
    """
    if is_inside():
        raise UsageError("a method needs no together: its calls of objects of its pool are one step")
    parts = [_part(call) for call in calls]
    if not parts:
        return []
    first = parts[0][0]._info
    packed = []
    for handle, method, args, kwargs in parts:
        info = handle._info
        if not (isinstance(info, MemberInfo) and isinstance(first, MemberInfo)) or info.spec.birth != first.spec.birth:
            raise apart(info.name)
        handle._settle()
        packed.append((info.name, info.facts.origin, method, info.spec.pack(args, kwargs)))
    assert isinstance(first, MemberInfo)
    while True:
        try:
            return [unpack(answer) for answer in first.pool.ask(TOGETHER, packed, timeout=timeout)]
        except NotHere:  # the leader has moved or ended one in the place of this step, and the next try names that
            continue


def _part(call: Any) -> tuple[Handle, str, tuple[Any, ...], dict[str, Any]]:
    """The object, the method and the arguments of a call."""
    method, *rest = call if isinstance(call, tuple | list) and call else (call,)
    method, args, kwargs = as_call(method, tuple(rest), {})
    if not isinstance(method, Method):
        raise UsageError(
            f"together takes methods of objects with their arguments, as in together((a.take, 3), (b.put, 3)), not "
            f"{call!r:.60}"
        )
    return method._handle, method._name, tuple(map(_value, args)), {name: _value(each) for name, each in kwargs.items()}


def _value(argument: Any) -> Any:
    return ray.get(argument) if isinstance(argument, ray.ObjectRef) else argument
