"""Creates, finds and kills plain Ray actors for a method (rule O5).

The leader creates an actor at once, detached, so that it survives that leader. Its name derives from the creator's
state and from the arguments, so a command that is executed again after a failover finds it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from zlib import crc32

import msgspec
import ray
from ray.actor import ActorHandle
from ray.exceptions import ActorUnschedulableError
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.digest import decompose_part, digest
from rayrdma.framework.core.serde.inputs import with_inputs
from rayrdma.framework.core.serde.references import noting_pending
from rayrdma.framework.core.serde.values import dump, load_received
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.execution import Launcher
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall
from rayrdma.framework.outside import blocking
from rayrdma.framework.outside.calls import add_call
from rayrdma.framework.outside.context import begin_effect, outside_method, running_machine, writing_machine
from rayrdma.framework.outside.handles import DurableHandle, call_to, durable_handle
from rayrdma.framework.outside.options import environment_option, with_typed_environment
from rayrdma.framework.outside.placement_groups import check_group_exists
from rayrdma.framework.outside.references import DurableRef
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.system.ray_support.nodes import NAMESPACE, actors_of

KILL = "ray.kill"
"""The method of an `OutsideCall` that kills its actor."""
CHILD_SUFFIX = r"/child-\d+-[0-9a-f]+"

_read_named = msgspec.msgpack.Decoder(dict[str, tuple[str, str, str]]).decode


def create_actor(cls: Any, args: Any = None, kwargs: Any = None, **options: Any) -> DurableHandle:
    """Implement ``ActorClass._remote``."""
    machine = writing_machine()
    if machine.actor_id:
        raise UsageError("a pooled actor cannot create a Ray actor; pass it the handle, or create it without pool=")
    arguments, pending = noting_pending(pack, args or (), kwargs)
    blocking.wait([*pending.values()], num_returns=len(pending))
    arguments = with_inputs(arguments, {name: ref.answer for name, ref in pending.items()})
    launcher = _begin(machine, "creates a Ray actor")
    creator = launcher.actor_name
    options |= environment_option(options, outside_method(launcher.code.variables, machine.actor_id))
    options["namespace"] = options.get("namespace") or launcher.code.namespace(machine.actor_id)
    machine.outbox.calls.created_actors += 1
    described = type(cls).__name__, options.get("name"), args, kwargs
    derived = f"{creator}/child-{machine.outbox.calls.created_actors}-{_content_hash(described):x}"
    return durable_handle(outside_method(_create, cls, arguments, options, launcher, derived))


def _content_hash(value: Any) -> int:
    """Return a hash that is equal in each attempt of a command, although its references get other names."""

    def open_part(part: Any) -> tuple[str, Any]:
        return ("reference", [part.checksum or part.answer]) if type(part) is DurableRef else decompose_part(part)

    with suppress(Exception):  # only cloudpickle can traverse the value
        return digest(value, open_part)
    return crc32(dump(value, "the arguments"))


def _create(cls: Any, arguments: bytes, options: dict[str, Any], launcher: Launcher, derived: str) -> Any:
    check_group_exists(options, ActorUnschedulableError)
    with launcher.sharing_puts():
        args, kwargs = load_received(arguments)
    creator = launcher.actor_name
    is_owned = options.get("lifetime") != "detached"
    options = with_typed_environment(options) | {"lifetime": "detached"}
    name = options.get("name")
    if name is None:
        options |= {"name": derived + "-detached" * (not is_owned), "namespace": NAMESPACE, "get_if_exists": True}
        return cls._remote(args, kwargs, **options)
    # The user's name says nothing of the creator, so Ray's key-value store records that, before the actor exists.
    namespace = options.get("namespace") or ray.get_runtime_context().namespace
    named = _named_children(creator)
    if derived not in named and _find(name, namespace) is not None:
        return cls._remote(args, kwargs, **options)  # Ray raises, or returns the actor of somebody else
    named = {key: child for key, child in named.items() if child[:2] != (name, namespace)}
    _store_named_children(creator, named | {derived: (name, namespace, "")})
    actor = cls._remote(args, kwargs, **options | {"get_if_exists": True})
    if is_owned:
        _store_named_children(creator, named | {derived: (name, namespace, repr(actor))})
    return actor


def _named_children(creator: str) -> dict[str, tuple[str, str, str]]:
    """Return each name that a creator has used, its namespace, and the actor's repr if it ends with its creator."""
    data = _internal_kv_get(f"{creator}/children", namespace=NAMESPACE)
    return _read_named(data) if data else {}


def _store_named_children(creator: str, named: dict[str, tuple[str, str, str]]) -> None:
    _internal_kv_put(f"{creator}/children", ENCODE(named), namespace=NAMESPACE)


def _find(name: str, namespace: str) -> Any:
    with suppress(ValueError):
        return ray.get_actor(name, namespace=namespace)
    return None


def end_children(creator: str) -> None:
    """Kill the Ray actors that the methods of an actor have created, except those that the user has detached."""
    for actor in actors_of(creator, CHILD_SUFFIX).values():
        ray.kill(actor)
    named = _named_children(creator)
    for name, namespace, described in named.values():
        actor = _find(name, namespace)
        if repr(actor) == described:  # otherwise the name belongs to another actor by now
            ray.kill(actor)
    if named:
        _internal_kv_del(f"{creator}/children", namespace=NAMESPACE)


def get_actor(name: str, namespace: str | None = None) -> DurableHandle:
    """Implement ``ray.get_actor``."""
    machine = running_machine()
    launcher = _begin(machine, "looks up a Ray actor")
    if namespace is None:
        namespace = launcher.code.namespace(machine.actor_id)
    return durable_handle(outside_method(ray.get_actor, name, namespace=namespace))


def _begin(machine: ActorMachine, effect: str) -> Launcher:
    """Begin an effect that depends on Ray's names, and return the replica's launcher."""
    begin_effect(machine, effect)
    calls = (*machine.outgoing, *machine.outbox.calls.pending.values())
    is_killing = any(isinstance(each, OutsideCall) and each.method == KILL for each in calls)
    if is_killing and machine.moment is not READ_MOMENT:  # that frees a name
        blocking.start_calls(machine)
    assert machine.execution.launcher is not None
    return machine.execution.launcher


def kill(actor: Any, *, no_restart: bool = True) -> None:
    """Implement ``ray.kill``. Like a call, it takes effect when the command is committed."""
    writing_machine()
    if not isinstance(actor, ActorHandle):
        raise UsageError("a method can kill only a plain Ray actor; stop a replicated one in the caller")
    add_call(call_to(durable_handle(actor), KILL, {"no_restart": no_restart}, is_retried=True), (), {}, 0)
