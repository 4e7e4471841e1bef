"""The handle of a plain Ray actor inside a replicated one. Loading it needs no Ray, so it can be stored (rule O6)."""

from __future__ import annotations

import pickle
import secrets
import uuid
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import msgspec
import ray
from ray.actor import ActorHandle
from ray.exceptions import ActorDiedError
from ray.experimental.internal_kv import _internal_kv_get, _internal_kv_put
from ray.util import list_named_actors

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.serde.pickling import dumps
from rayrdma.framework.core.serde.references import RAY_REDUCERS
from rayrdma.framework.core.state_machine.context import in_replicated_method
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall, Receiver
from rayrdma.framework.outside.calls import add_call
from rayrdma.framework.outside.context import is_loading_for_ray, outside_method, writing_machine
from rayrdma.model.regions import ENCODE, Record
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.head_requests import ask_head
from rayrdma.system.ray_support.nodes import NAMESPACE, connection
from rayrdma.system.ray_support.ray_private import ActorFacts, actor_facts

CLUSTER_KEY = "cluster id"


class HandleRecord(Record, frozen=True):
    """The stored form of a handle.

    Attributes:
        namespace: that of the actor's name; None if it is anonymous, and so ends with its cluster.
        cluster: the `_cluster_id` for which ``pickled``, which is Ray's own handle, is valid.
    """

    facts: ActorFacts
    namespace: str | None
    cluster: bytes
    pickled: bytes


read_record: Callable[[bytes], HandleRecord] = lru_cache(maxsize=4096)(msgspec.msgpack.Decoder(HandleRecord).decode)
_records: dict[Any, bytes] = per_process(dict)
"""The encoded record of each of Ray's handles that has passed through this process. That keeps their actors alive."""
_real_handles: dict[tuple[object, bytes], Any] = per_process(dict)
"""Ray's handle for each connection and encoded record."""
_cluster_ids: dict[object, bytes] = per_process(dict)


class DurableHandle(ActorHandle):  # type: ignore[misc]
    """A handle, given its encoded `HandleRecord`. Its own names have a prefix, so that they hide no method."""

    def __init__(self, record: bytes) -> None:
        self._rayrdma_record = record
        self._rayrdma_facts = read_record(record).facts
        self._ray_actor_id = ray.ActorID(bytes.fromhex(self._rayrdma_facts.actor_id))

    def __getattr__(self, name: str) -> DurableMethod:
        if name.startswith("_rayrdma") or name not in self._rayrdma_facts.methods:
            raise AttributeError(f"'ActorHandle' object has no attribute {name!r}")
        return DurableMethod(self, name, {})

    def __dir__(self) -> list[str]:
        return [*self._rayrdma_facts.methods]

    def __repr__(self) -> str:
        return f"Actor({self._rayrdma_facts.class_name}, {self._rayrdma_facts.actor_id})"

    def __reduce__(self) -> Any:
        return reduce_handle(self)

    def __del__(self) -> None:
        """Do nothing, because Ray does not count this handle."""


class DurableMethod:
    """A method of a `DurableHandle`, with Ray's options for its calls. Stored pickles name this class."""

    def __init__(self, handle: DurableHandle, name: str, options: dict[str, Any]) -> None:
        self.handle = handle
        self.name = name
        self._options = options

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        raise TypeError(f"Actor methods cannot be called directly. Try 'object.{self.name}.remote()'.")

    def options(self, **options: Any) -> DurableMethod:
        """Return this method with other options."""
        return DurableMethod(self.handle, self.name, options)

    def remote(self, *args: Any, **kwargs: Any) -> Any:
        """Call the method."""
        options = {name: value for name, value in self._options.items() if value is not None}
        if not in_replicated_method():
            method = getattr(real_handle(self.handle._rayrdma_record), self.name)
            return method.options(**options).remote(*args, **kwargs)
        facts = self.handle._rayrdma_facts.methods[self.name]
        call = call_to(self.handle, self.name, options, options.get("max_task_retries", facts.retries) != 0)
        return add_call(call, args, kwargs, options.get("num_returns", facts.num_returns))


def call_to(handle: DurableHandle, method: str, options: dict[str, Any], is_retried: bool) -> OutsideCall:
    """Return a call to a plain actor, for `add_call`."""
    facts = handle._rayrdma_facts
    receiver = Receiver(facts.class_name, facts.actor_id, plain=True)
    packed_options = dumps(options) if options else b""
    return OutsideCall(receiver, method, callee=handle._rayrdma_record, options=packed_options, is_retried=is_retried)


def call_actor(method: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
    """Implement ``ActorMethod._remote``, for one of Ray's own handles that a module keeps."""
    writing_machine()
    return DurableMethod(durable_handle(method._actor), method._method_name, options).remote(
        *args or (), **kwargs or {}
    )


def durable_handle(handle: Any) -> DurableHandle:
    """Return the durable form of a handle. The first time, that asks Ray for the actor's name."""
    if type(handle) is DurableHandle:
        return handle
    if handle not in _records:
        forks.require_ray()
        _records[handle] = ask_head((_describe, handle), partial(outside_method, _describe, handle))
    return DurableHandle(_records[handle])


def _describe(handle: Any) -> bytes:
    facts = actor_facts(handle)
    namespace = _namespace_of(handle, facts.name) if facts.name else None
    if namespace in (None, NAMESPACE):  # the actor is dead, or has only a derived name, which a later one may get
        facts = facts._replace(name="")
    with suppress(ValueError):
        uuid.UUID(str(namespace))
        namespace = None
    record = ENCODE(HandleRecord(facts, namespace, _cluster_id(), pickle.dumps(handle)))
    _real_handles[connection(), record] = handle
    return record


def _namespace_of(handle: Any, name: str) -> str | None:
    for entry in list_named_actors(all_namespaces=True):
        with suppress(ValueError):
            if entry["name"] == name and ray.get_actor(name, namespace=entry["namespace"]) == handle:
                return str(entry["namespace"])
    return None


def _cluster_id() -> bytes:
    key = connection()
    if key not in _cluster_ids:
        _internal_kv_put(CLUSTER_KEY, secrets.token_hex(8), False, namespace=NAMESPACE)
        _cluster_ids[key] = _internal_kv_get(CLUSTER_KEY, namespace=NAMESPACE)
    return _cluster_ids[key]


def real_handle(encoded: bytes) -> Any:
    """Return Ray's handle for an encoded `HandleRecord`. Raise ActorDiedError if this cluster lacks the actor."""
    key = connection(), encoded
    if key not in _real_handles:
        _real_handles.setdefault(key, ask_head(key, partial(_find_actor, read_record(encoded))))
    return _real_handles[key]


def _find_actor(record: HandleRecord) -> Any:
    if record.cluster == _cluster_id():
        return pickle.loads(record.pickled)
    with suppress(ValueError):
        if record.facts.name:
            return ray.get_actor(record.facts.name, namespace=record.namespace)
    error = ActorDiedError()
    remedy = (
        f"create one named {record.facts.name!r}" if record.facts.name else "create another, and replace the handle"
    )
    error.error_msg = f"this {record.facts.class_name} actor has ended with its cluster; {remedy}"
    raise error


def load_durable_handle(identity: tuple[str], record: bytes) -> Any:
    """Return a handle, which is Ray's own for ordinary Ray code. Stored pickles refer to this function by name."""
    if is_loading_for_ray() and forks.has_ray():
        with suppress(ActorDiedError):  # its calls raise that
            return real_handle(record)
    return DurableHandle(record)


def reduce_handle(handle: Any) -> Any:
    """Reduce any handle of a Ray actor as a durable one."""
    durable = durable_handle(handle)
    return load_durable_handle, ((durable._rayrdma_facts.actor_id,), durable._rayrdma_record)


RAY_REDUCERS[ActorHandle] = reduce_handle
