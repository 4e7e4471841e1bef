"""Records in `Execution.effect` that a command has reached outside its process, using the interpreter's audit events.

Unlike the leader's ``watch``, these events show which file is opened, and can stop an effect before it happens.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from operator import is_
from os import O_RDWR, O_WRONLY, PathLike
from sys import _getframe
from types import ModuleType
from typing import Any

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.coroutines.event_loop.tasks import Discarded
from rayrdma.framework.core.state_machine.context import MethodContext, current_context
from rayrdma.framework.core.state_machine.events import get_hook
from rayrdma.framework.determinism.callers import PER_PROCESS_WORK, CallerRule
from rayrdma.framework.determinism.outdated_files import OUTDATED_PATHS, check_not_outdated
from rayrdma.framework.determinism.patches import Patch
from rayrdma.model.errors import UsageError

_FILE_CHANGES = "chmod", "chown", "link", "mkdir", "remove", "removexattr", "rename", "rmdir", "setxattr", "symlink"
_WRITE_FLAGS = O_WRONLY | O_RDWR
_SPAWNS = "exec", "fork", "forkpty", "posix_spawn", "spawn", "system"
EFFECTS = {
    "open": "opens a file",
    "sqlite3.connect": "opens a file",
    **dict.fromkeys((f"os.{name}" for name in (*_FILE_CHANGES, "truncate", "utime")), "changes a file"),
    **dict.fromkeys(("os.listdir", "os.scandir"), "lists a directory"),
    **dict.fromkeys(("socket.connect", "socket.bind"), "opens a connection"),
    **dict.fromkeys(("socket.getaddrinfo", "socket.gethostbyname", "socket.gethostbyaddr"), "looks up a host"),
    **dict.fromkeys(("socket.sendto", "socket.sendmsg"), "sends on a socket"),
    **dict.fromkeys(("subprocess.Popen", *(f"os.{name}" for name in _SPAWNS)), "starts a process"),
}
"""The effect that each audit event stands for."""
_CALLERS = CallerRule((*PER_PROCESS_WORK, "traceback", "zoneinfo"))
_HOOK: Any = partial(is_)
_HARMLESS_PATHS = "/dev/null", ":memory:", "/etc/localtime", "/etc/timezone"
_CPU_LIMITS = "/sys/fs/cgroup/cpu.max", "/sys/fs/cgroup/cpu/cpu.cfs_"
"""Libraries read these to choose a number of threads."""
_TIME_ZONE_DIRECTORY = "/zoneinfo"
"""Part of the path of the system's time zones, and of the copies in tzdata, pytz and dateutil."""


def audit_patches(sys: ModuleType) -> Iterator[Patch]:
    """Yield the patch that turns the audit hook on.

    An audit hook cannot be removed. While this one is off, it calls a built-in function, which costs much less.
    """
    sys.addaudithook(_HOOK)
    switch_on, switch_off = (partial(_HOOK.__setstate__, (each, (), None, None)) for each in (record_effect, is_))
    yield Patch(switch_on, switch_off)


def is_auditing() -> bool:
    """Return whether the audit hook is on. In a replica it always is, but a simulation switches it off at its end."""
    return _HOOK.func is record_effect


def record_effect(event: str, args: tuple[Any, ...]) -> None:
    """The audit hook. It runs for every audited event of the process, such as each call of ``id``."""
    if event in EFFECTS:
        if event == "open" and args[2] & _WRITE_FLAGS and not _is_harmless(event, args) and (hook := get_hook()):
            hook.on_file_write(_getframe(1))
        if (context := current_context(None)) is not None:
            _record_in(context, event, args)
        # This comes second, so that the call is replicated by state. Other replicas may have the new file.
        if OUTDATED_PATHS and event == "open":
            check_not_outdated(args[0])


def _record_in(context: MethodContext, event: str, args: tuple[Any, ...]) -> None:
    is_known = context.execution.effect and not (context.execution.blocks_effects or context.execution.is_muted)
    if is_known or context.moment is READ_MOMENT or _is_harmless(event, args):
        return
    if _CALLERS.is_method_calling():
        if context.execution.blocks_effects:
            raise UsageError(f"a coroutine that is being restored or discarded {EFFECTS[event]}")
        # Popen opens its pipes by descriptor before it raises its own event.
        is_pipe = event == "open" and next(_CALLERS.method_frames()).f_globals.get("__name__") == "subprocess"
        context.execution.effect = EFFECTS["subprocess.Popen" if is_pipe else event]
        if context.execution.is_muted:
            raise Discarded(context.execution.effect)


def _is_harmless(event: str, args: tuple[Any, ...]) -> bool:
    if event not in ("open", "sqlite3.connect", "os.listdir", "os.scandir") or not isinstance(args[0], str | PathLike):
        return False
    return is_harmless_path(str(args[0]), is_write=event == "open" and bool(args[2] & _WRITE_FLAGS))


def is_harmless_path(path: str, is_write: bool) -> bool:
    """Return whether a replay may use a file again."""
    is_table = _TIME_ZONE_DIRECTORY in path or path.startswith(_CPU_LIMITS)
    return path in _HARMLESS_PATHS or (is_table and not is_write)
