"""Adds a method's ``.remote()`` calls to its outbox (rule O1), and implements ``ray.put`` and ``ray.cancel`` there."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary
from zlib import crc32

import ray

from rayrdma.framework.core.serde.inputs import FailedInput, dump_result, pack_with_inputs
from rayrdma.framework.core.serde.pickling import Reduced, dumps
from rayrdma.framework.core.serde.references import UNMADE_CALL, follows
from rayrdma.framework.core.serde.result_digest import result_digest
from rayrdma.framework.core.serde.values import PICKLE_PREFIXES
from rayrdma.framework.core.state_machine.context import (
    check_outbox_capacity,
    next_message_name,
)
from rayrdma.framework.core.state_machine.outbox import MAX_DELIVERY_BYTES
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall, Receiver, Withdrawal
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.early_pickles import imitating_release
from rayrdma.framework.outside.blocking import waits_of
from rayrdma.framework.outside.context import running_machine, writing_machine
from rayrdma.framework.outside.options import changed_options
from rayrdma.framework.outside.references import DurableRef
from rayrdma.framework.outside.task_variables import without_credentials
from rayrdma.model.errors import UsageError

MIN_SHARED_BYTES = 1 << 10
"""The size from which calls to Ray share the answer of a reference, instead of each containing a copy."""

_pickled_functions: WeakKeyDictionary[Any, bytes] = WeakKeyDictionary()


def add_call(call: OutsideCall, args: Sequence[Any], kwargs: Mapping[str, Any], count: Any) -> Any:
    """Give a call its name and arguments, and record it. Return what ``.remote()`` does for ``count`` results."""
    machine = writing_machine("Ray" if call.receiver.plain else "replicated actors")
    target = ".".join(filter(None, (call.receiver.name, call.method)))
    if not isinstance(count, int):
        raise UsageError(f"a replicated method cannot call the generator {target}; make that return a list")
    check_outbox_capacity(machine, machine.waits.settled if machine.waits else 0)
    call.name = UNMADE_CALL if machine.execution.blocks_effects else next_message_name(machine)
    if not call.receiver.plain:  # Ray does this for its own tasks
        args = [*map(_by_value, args)]
        kwargs = {name: _by_value(value) for name, value in kwargs.items()}
    # A small message keeps its size, which decides how a replay groups messages into deliveries.
    min_bytes = MIN_SHARED_BYTES if call.receiver.plain else MAX_DELIVERY_BYTES
    call.arguments, call.inputs = pack_with_inputs(args, dict(kwargs), min_bytes)
    call.digest = crc32(f"{target} {call.receiver.origin}".encode(), checksum_of((args, kwargs), call.arguments))
    machine.outgoing.append(call)
    machine.on_outside_call()
    refs = [DurableRef(call.name, index, count, target, not call.has_object_refs) for index in range(count)]
    if call.name != UNMADE_CALL:
        machine.references.add(call.name, refs)
    return refs[0] if count == 1 else refs or None


def _by_value(argument: Any) -> Any:
    return Reduced(load_argument, argument) if isinstance(argument, ray.ObjectRef) else argument


def load_argument(ref: DurableRef) -> Any:
    """Return the value of a top-level argument for a replicated actor. Stored pickles name this function."""
    try:
        return ref.value()
    except Exception as error:
        raise FailedInput(error) from None


def checksum_of(value: Any, packed: bytes) -> int:
    """Return a hash that is equal for equal values, whose pickles may differ between replicas."""
    if packed[:1] not in PICKLE_PREFIXES:
        return crc32(packed)
    # This fails if only cloudpickle can traverse the value.
    with imitating_release(not follows(rules.REGISTERED_SERIALIZERS)), suppress(Exception):
        return result_digest(value) & 0xFFFF_FFFF
    return 0


def call_task(function: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
    """Implement ``RemoteFunction._remote``."""
    defaults = function._default_options
    if function not in _pickled_functions:
        _pickled_functions[function] = dumps((function._function, without_credentials(defaults)))
    changed = changed_options(function, options)
    call = OutsideCall(
        Receiver(function._function.__name__, plain=True),
        callee=_pickled_functions[function],
        options=dumps(without_credentials(changed)) if changed else b"",
        is_retried=options.get("max_retries") != 0,
    )
    count = options.get("num_returns")
    return add_call(call, args or (), kwargs or {}, 1 if count is None and not function._is_generator else count)


def put_later(value: Any) -> Any:
    """Return the argument. Stored pickles name this function."""
    return value


PUT_LATER: Any = ray.remote(num_cpus=0, max_retries=-1)(put_later)


def put(value: Any, **_: Any) -> Any:
    """Implement ``ray.put``."""
    machine = running_machine()
    if isinstance(value, ray.ObjectRef):
        raise TypeError("Calling 'put' on an ray.ObjectRef is not allowed.")
    answer, pending = dump_result(value, None)
    if pending:  # a settled reference holds all its values, so a task has to wait for them
        return call_task(PUT_LATER, (value,), **PUT_LATER._default_options)
    waits = waits_of(machine)
    waits.puts += 1
    name = f"{next_message_name(machine)}-{waits.puts}"
    return DurableRef(name, checksum=checksum_of(value, answer), answer=answer)


def cancel(ray_waitable: Any, *, force: bool = False, recursive: bool = True) -> None:
    """Implement ``ray.cancel``."""
    machine = writing_machine()
    if not isinstance(ray_waitable, DurableRef):
        raise TypeError(f"ray.cancel() only supported for object refs, not {type(ray_waitable).__name__}")
    if not ray_waitable.answer:
        machine.outgoing.append(Withdrawal(ray_waitable.name, force))
