"""Copies the values of tenacity and OpenTelemetry that a coroutine holds, which pickle would copy wrongly (rule F3)."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import lru_cache
from types import SimpleNamespace
from typing import Any

from rayrdma.framework.core.coroutines.frames.loading import set_attributes
from rayrdma.framework.core.serde.pickling import Reduced
from rayrdma.framework.core.serde.refusals import CannotKeep


@lru_cache(maxsize=1024)
def library_reducer(kind: type, is_strict: bool) -> Callable[[Any], Any] | None:
    """Return the function that replaces ``__reduce__`` for a type, or None if it needs no replacement.

    Args:
        is_strict: whether only coroutines hold the value. A part of the actor's state is never refused here.
    """
    names = (f"{base.__module__}.{base.__name__}" for base in kind.__mro__)
    reducer = next((_REDUCERS[name] for name in names if name in _REDUCERS), None)
    return reducer if is_strict or reducer is not _refuse_recording else None


def _reduce_retrying(retrying: Any) -> Any:
    """Keep the progress that tenacity has in a ``threading.local``. The copy may be loaded by any thread."""
    attributes = vars(retrying).copy()
    if "_local" in attributes:
        attributes["_local"] = SimpleNamespace(**vars(retrying._local))
    return object.__new__, (type(retrying),), attributes, None, None, set_attributes


def _reduce_trace_context(context: dict[str, Any]) -> Any:
    """Reduce OpenTelemetry's immutable context. Its keys have a random part, which differs between processes."""
    return type(context), ([(_named_key(key), value) for key, value in context.items()],)


@lru_cache(maxsize=256)
def _named_key(key: str) -> Reduced | str:
    """Return what loads as the global that holds a key from ``create_key``, or any other key as it is."""
    if str(key).count("-") < 5:  # it does not end in a UUID
        return key
    for module in [*sys.modules.values()]:
        namespace = getattr(module, "__dict__", {})
        for name, value in [*namespace.items()]:
            if value is key and namespace.get("__name__") != "__main__":
                return Reduced(getattr, module, name)
    return key


def _refuse_recording(part: Any) -> Any:
    """Refuse a span or a tracer of the SDK. Its copy would report to a copy of the process's exporters."""
    raise CannotKeep(
        "it records a span for OpenTelemetry's SDK", "end the span before the await, or start it in the awaited task"
    )


_REDUCERS: dict[str, Callable[[Any], Any]] = {
    "tenacity.BaseRetrying": _reduce_retrying,
    "opentelemetry.context.context.Context": _reduce_trace_context,
    "opentelemetry.sdk.trace.Span": _refuse_recording,
    "opentelemetry.sdk.trace.Tracer": _refuse_recording,
}
