"""Logs what a method reads from its process, so that a replay gets the same: ``perf_counter`` and ``getpid``.

An environment variable may be a secret. The log has only two bytes of its hash, with which a replay notices a change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial, wraps
from sys import _getframe
from types import FrameType, ModuleType
from typing import Any
from zlib import crc32

from msgspec import msgpack

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.state_machine.context import MethodContext, current_context
from rayrdma.framework.core.state_machine.step_inputs import InputCursor
from rayrdma.framework.determinism.callers import PER_PROCESS_WORK, CallerRule
from rayrdma.framework.determinism.in_place import find_builtin, redirect
from rayrdma.framework.determinism.patches import Patch, replace_attribute
from rayrdma.framework.earlier import rules
from rayrdma.model.source_location import is_library_file
from rayrdma.process_state import per_process

_CALLERS = CallerRule(PER_PROCESS_WORK)
_LOOKUP_MODULES = "os", "collections.abc", "_collections_abc", "posixpath", "getpass"
_ENVIRONMENT_NAMES = frozenset({"environ", "environb", "getenv", "getenvb", "expanduser", "expandvars", "getuser"})
READ_VARIABLES: set[str] = per_process(set)
"""The environment variables that the user's code has looked up by name in this process."""


def _is_logged(context: MethodContext) -> bool:
    moment = context.moment
    return moment is not READ_MOMENT and rules.LOGGED_READINGS.holds_for(moment.format) and _CALLERS.is_method_calling()


def _asking_frame(frame: FrameType) -> FrameType:
    while frame.f_globals.get("__name__") in _LOOKUP_MODULES and frame.f_back is not None:
        frame = frame.f_back
    return frame


def _may_use_variable(frame: FrameType, context: MethodContext) -> bool:
    """Return whether a variable may show in the state. Those that known libraries read only tune them."""
    execution = context.execution
    if execution.is_replay:  # it compares only what the leader has logged
        return bool(context.moment.inputs)
    # Code that names no way to the variables has got them from its caller, as a template or a ``ChainMap`` does.
    if _is_users(frame, context) or _ENVIRONMENT_NAMES.isdisjoint(frame.f_code.co_names):
        return True
    return not (execution.watch is None or execution.watch.is_known(str(frame.f_globals.get("__name__"))))


def _record_name(frame: FrameType, name: str) -> None:
    code = frame.f_code
    is_users = not (is_library_file(code.co_filename) or str(frame.f_globals.get("__name__")).startswith("rayrdma."))
    # ``dict(os.environ)`` looks up every variable, but names none.
    if is_users and (name in code.co_consts or any(each is name for each in [*frame.f_locals.values()])):
        READ_VARIABLES.add(name)


def _is_users(frame: FrameType, context: MethodContext) -> bool:
    """Return whether the user's own code is asking. A library needs the real values, as to notice a fork."""
    frame = _asking_frame(frame)
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package == type(context.value).__module__.partition(".")[0] or not is_library_file(frame.f_code.co_filename)


def _reading(context: MethodContext, name: str, own: Any) -> Any:
    """Return the leader's value of a reading, given this process's own."""
    execution = context.execution
    if not (execution.is_first or execution.is_replay):
        return own
    cursor = execution.cursor = execution.cursor or InputCursor()
    if not execution.is_replay:
        cursor.record_reading(context.moment, name, msgpack.encode(own))
    elif logged := cursor.take_reading(context.moment, name):
        return msgpack.decode(logged)
    return own


def _logged(name: str, is_for_libraries: bool, real: Callable[[], Any]) -> Callable[[], Any]:
    def read() -> Any:
        context = current_context(None)
        if context is not None and (is_for_libraries or _is_users(_getframe(1), context)) and _is_logged(context):
            return _reading(context, name, real())
        return real()

    return read


def counter_patches(time: ModuleType) -> Iterator[Patch]:
    """Yield the patches for the clocks that measure durations."""
    for name in (f"{clock}{unit}" for clock in ("perf_counter", "process_time", "thread_time") for unit in ("", "_ns")):
        yield from redirect(find_builtin(time, name), partial(_logged, name, True))


def pid_patches(posix: ModuleType) -> Iterator[Patch]:
    """Yield the patch for ``os.getpid``."""
    yield from redirect(find_builtin(posix, "getpid"), partial(_logged, "getpid", False))


def environment_patches(os: ModuleType) -> Iterator[Patch]:
    """Yield the patch for looking up an environment variable."""
    lookup = os._Environ.__getitem__

    @wraps(lookup)
    def checked_lookup(self: Any, key: Any) -> Any:
        frame = _asking_frame(_getframe(1))
        if type(key) is str and key not in READ_VARIABLES:
            _record_name(frame, key)
        if (context := current_context(None)) is not None and _may_use_variable(frame, context) and _is_logged(context):
            value = self._data.get(self.encodekey(key))
            own = -1 if value is None else crc32(value) & 0xFFFF
            if _reading(context, f"${key}", own) != own and (cursor := context.execution.cursor) is not None:
                cursor.other_variable = key
        return lookup(self, key)

    yield replace_attribute(os._Environ, "__getitem__", checked_lookup)
