"""Refuses an upgrade whose ``migrate`` has an effect, which every dry run, replica and restore would repeat.

The leader's watch is too strict here. A method that reaches something unknown is replicated by state, but a migration
could only be refused, even if it just reads a data file. So this uses the interpreter's audit events, which tell a read
from a write. They do not show the use of a connection or file that is already open, nor what compiled code does.
The work of other threads is not checked either.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial
from operator import is_
from traceback import walk_stack
from typing import Any

from rayrdma.framework.core.serde.conversion import call_migrate
from rayrdma.model.errors import UsageError

_FILE_CHANGES = "chmod", "chown", "link", "remove", "rename", "rmdir", "symlink", "truncate", "utime"
_SPAWNS = "exec", "fork", "forkpty", "posix_spawn", "spawn", "system"
_EFFECTS = {
    "open": "opens a file for writing",
    "sqlite3.connect": "opens a database without mode=ro",
    **dict.fromkeys((f"os.{name}" for name in _FILE_CHANGES), "changes a file"),
    **dict.fromkeys(("socket.connect", "socket.sendto", "socket.sendmsg"), "uses the network"),
    **dict.fromkeys(("subprocess.Popen", *(f"os.{name}" for name in _SPAWNS)), "starts a process"),
}
_WRITE_FLAGS = 0b11  # O_WRONLY and O_RDWR
_EXEMPT_PACKAGES = frozenset(
    {"rayrdma", "ray", "importlib", "_frozen_importlib", "_frozen_importlib_external", "zipimport", "tempfile"}
    | {"logging", "warnings", "_py_warnings", "structlog", "loguru", "prometheus_client", "opentelemetry", "statsd"}
)
"""Each process has its own imports, temporary files, logs and metrics."""
_FOUND: ContextVar[list[str]] = ContextVar("the effects that were stopped in this thread's dry run")
_dry_runs: list[None] = []  # one entry for each that is running, in any thread


@contextmanager
def refusing_effects() -> Iterator[None]:
    """Stop each effect of ``migrate`` in the ``with`` block, and then raise UsageError, even if it has continued."""
    found: list[str] = []
    token = _FOUND.set(found)
    _dry_runs.append(None)
    _switch_hook()
    try:
        yield
    except Exception:
        if not found:
            raise
    finally:
        _dry_runs.pop()
        _switch_hook()
        _FOUND.reset(token)
    if found:
        raise _refusal(found[0])


def _switch_hook() -> None:
    # An audit hook cannot be removed. While this one is off, it calls a built-in function, which costs much less.
    _added_hook().__setstate__((_stop_effect if _dry_runs else is_, (), None, None))


@cache
def _added_hook() -> Any:
    sys.addaudithook(hook := partial(is_))
    return hook


def _stop_effect(event: str, args: tuple[Any, ...]) -> None:
    if event in _EFFECTS and (found := _FOUND.get(None)) is not None and not _changes_nothing(event, args):
        for frame, _ in walk_stack(sys._getframe(1)):
            if frame.f_code is call_migrate.__code__:
                found.append(_EFFECTS[event])
                raise _refusal(_EFFECTS[event])
            if str(frame.f_globals.get("__name__")).partition(".")[0] in _EXEMPT_PACKAGES:
                return


def _changes_nothing(event: str, args: tuple[Any, ...]) -> bool:
    if event == "open":
        return not args[2] & _WRITE_FLAGS or args[0] == "/dev/null"
    return event == "sqlite3.connect" and any(each in str(args[0]) for each in (":memory:", "mode=ro"))


def _refusal(effect: str) -> UsageError:
    return UsageError(
        f"nothing was upgraded, because migrate {effect}, which every replica and dry run would repeat; "
        "do that in a method after the upgrade"
    )
