"""Converts between Ray's results and *answers*, which are packed results that need nothing of their cluster."""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, LocalRayletDiedError, RayError, RayTaskError

from rayrdma.framework.core.serde.array_arguments import RESULT_REDUCERS
from rayrdma.framework.core.serde.calls import pack_exception, unpack
from rayrdma.framework.core.serde.inputs import with_inputs
from rayrdma.framework.core.serde.pickling import Reduced
from rayrdma.framework.core.serde.plain_errors import is_plain, plain_error
from rayrdma.framework.core.serde.references import noting_pending
from rayrdma.framework.core.serde.values import dump, load_own
from rayrdma.framework.outside.error_secrets import MaskedError


class NotReady(Exception):
    """An answer needs the value of ``ref``, which has not arrived."""

    def __init__(self, ref: ray.ObjectRef) -> None:
        self.ref = ref


def fetch_answer(refs: Sequence[ray.ObjectRef], timeout: float | None = None) -> bytes:
    """Return the answer of a call, given its ObjectRefs. It includes the values of the ObjectRefs in its result.

    Raises:
        NotReady: one of those values is missing after ``timeout`` seconds.
        LocalRayletDiedError: this node is shutting down, which says nothing about the call.
    """
    try:
        return pack_results(refs, timeout)
    except (NotReady, LocalRayletDiedError):
        raise
    except Exception as error:
        return failure(error)


def pack_results(refs: Sequence[ray.ObjectRef], timeout: float | None) -> bytes:
    """Do what `fetch_answer` does, but raise the error of a call that has failed."""
    values = []
    for ref in refs:
        try:
            values.append(ray.get(ref, timeout=timeout))
        except GetTimeoutError as error:
            if type(error) is not GetTimeoutError:  # the task has raised it
                raise
            raise NotReady(ref) from None
    data, nested = noting_pending(dump, values[0] if len(refs) == 1 else values, "the result", False, RESULT_REDUCERS)
    return with_inputs(data, {name: fetch_answer([each], timeout) for name, each in nested.items()})


def failure(error: BaseException) -> bytes:
    """Return the answer of a call that has failed."""
    if isinstance(error, RayTaskError) and error.cause is not None:
        masked = MaskedError(error.cause)
        text = masked.mask(str(error))
        if masked.error is not error.cause or text != str(error) or not is_plain(error.cause):
            cause = load_own(dump(plain_error(masked.error), "the error"))
            # An error that also has its cause's class keeps the task's traceback only in its text.
            error = RayTaskError("a task", text, cause).as_instanceof_cause()
    return pack_exception(error.with_traceback(None))


def value_of(answer: bytes, index: int, count: int, target: str, kind: type | None) -> Any:
    """Return item ``index`` of the ``count`` results of a call to ``target``, or raise its error as ``ray.get`` does.

    Args:
        kind: as in `unpack`.
    """
    try:
        value = unpack(answer, kind)
        if count == 1:
            return value
        if len(items := tuple(value)) != count:
            raise ValueError(f"{target} returned {len(items)} values, but num_returns is {count}")
        return items[index]
    except RayError:
        raise
    except Exception as error:
        wrapped = as_task_error(error, target)
    raise wrapped.as_instanceof_cause()


def as_task_error(error: BaseException, target: str) -> RayTaskError:
    """Return an error in the wrapper that Ray gives to those of a task. Its text is equal on all replicas."""
    cause = error.cause if isinstance(error, RayTaskError) else error
    text = f"Traceback (most recent call last):\n{type(cause).__name__}: {cause}"
    return RayTaskError(target, text, cause, f"ray::{target}", pid="any", ip="any")


def put_answer(answer: bytes, index: int, count: int, target: str) -> ray.ObjectRef:
    """Return an ObjectRef, owned by this process, of what `value_of` gives."""
    try:
        value = value_of(answer, index, count, target, None)
    except RayError as error:
        value = as_task_error(error, target)
    is_bare = isinstance(value, ray.ObjectRef)  # Ray refuses to store one
    return ray.put(Reduced(operator.getitem, [value], 0) if is_bare else value)
