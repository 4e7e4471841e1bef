"""Silences ``print``, `logging`, `warnings` and Ray's metrics in a replay, so that a method's output appears only once.

Output that the method captures itself may become part of its result or state, so that is never silenced.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Iterator
from functools import wraps
from io import StringIO
from logging import FileHandler, Handler, StreamHandler
from types import ModuleType, SimpleNamespace
from typing import Any

from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.determinism import seeded
from rayrdma.framework.determinism.callers import CallerRule
from rayrdma.framework.determinism.in_place import find_builtin, redirect
from rayrdma.framework.determinism.patches import Patch, replace_attribute
from rayrdma.framework.determinism.sources import sources_of

_CALLERS = CallerRule()


def _is_silenced(output: object) -> bool:
    context = current_context(None)
    if context is None or not (context.execution.is_replay and _CALLERS.is_method_calling()):
        return False
    return not any(each is output for each in sources_of(context).own_outputs)


def _record_own(output: object) -> None:
    if (context := current_context(None)) is not None and context.execution.is_replay:
        sources_of(context).own_outputs.append(output)


def _is_process_stream(stream: object) -> bool:
    """Return whether a stream is the standard output or error, and not a buffer that the method has put there."""
    if not any(stream is each for each in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)):
        return False
    if not isinstance(stream, StringIO):
        return True
    return not any(each is stream for frame in _CALLERS.method_frames() for each in frame.f_locals.values())


def _print(real: Callable[..., None]) -> Callable[..., None]:
    def print_once(*args: Any, **kwargs: Any) -> None:
        if (context := current_context(None)) is not None and context.execution.is_replay:
            stream = sys.stdout if kwargs.get("file") is None else kwargs["file"]
            if _is_process_stream(stream) and _is_silenced(stream):
                kwargs["file"] = StringIO()  # the arguments are still converted, which may raise
        real(*args, **kwargs)

    return print_once


def print_patches(builtins: ModuleType) -> Iterator[Patch]:
    """Yield the patch for ``print``."""
    yield from redirect(find_builtin(builtins, "print"), _print)


def redirection_patches(contextlib: ModuleType) -> Iterator[Patch]:
    """Yield the patch that records the target of ``redirect_stdout`` and ``redirect_stderr``."""
    enter = contextlib._RedirectStream.__enter__

    @wraps(enter)
    def enter_and_record(self: Any) -> Any:
        is_process_stream = any(self._new_target is each for each in (sys.stdout, sys.stderr))
        if not is_process_stream:
            _record_own(self._new_target)
        return enter(self)

    yield replace_attribute(contextlib._RedirectStream, "__enter__", enter_and_record)


def _stays_in_process(handler: Handler) -> bool:
    if isinstance(handler, StreamHandler):
        return not isinstance(handler, FileHandler) and not _is_process_stream(handler.stream)
    return hasattr(handler, "buffer") or not type(handler).__module__.startswith("logging")


def logging_patches(logging: ModuleType) -> Iterator[Patch]:
    """Yield the patches for log handlers."""
    handle, add_handler = logging.Handler.handle, logging.Logger.addHandler

    @wraps(handle)
    def handle_once(self: Handler, record: Any) -> Any:
        return False if _is_silenced(self) else handle(self, record)

    @wraps(add_handler)
    def add_and_record(self: Any, hdlr: Handler) -> None:
        if current_context(None) is not None and _stays_in_process(hdlr):
            _record_own(hdlr)
        add_handler(self, hdlr)

    yield replace_attribute(logging.Handler, "handle", handle_once)
    yield replace_attribute(logging.Logger, "addHandler", add_and_record)


def warning_patches(module: ModuleType) -> Iterator[Patch]:
    """Yield the patches for showing a warning. Filters still apply, so a warning that is an error is still raised."""
    show, enter = module._showwarnmsg, module.catch_warnings.__enter__

    @wraps(show)
    def show_once(message: warnings.WarningMessage) -> None:
        if message.filename == seeded.__file__ or not _is_silenced(warnings.catch_warnings):
            show(message)

    @wraps(enter)
    def enter_and_record(self: Any) -> Any:
        if (recorded := enter(self)) is not None:
            _record_own(warnings.catch_warnings)
        return recorded

    yield replace_attribute(module, "_showwarnmsg", show_once)
    yield replace_attribute(module.catch_warnings, "__enter__", enter_and_record)


def metric_patches(metrics: ModuleType) -> Iterator[Patch]:
    """Yield the patch for recording a value of ``ray.util.metrics``. A replay still validates the tags."""
    record, discarding = metrics.Metric._record, SimpleNamespace(record=lambda *args, **kwargs: None)

    @wraps(record)
    def record_once(self: Any, *args: Any, **kwargs: Any) -> None:
        if _is_silenced(self):
            attributes, self = vars(self), object.__new__(type(self))
            vars(self).update(attributes, _metric=discarding)
        record(self, *args, **kwargs)

    yield replace_attribute(metrics.Metric, "_record", record_once)
