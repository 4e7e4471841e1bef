"""Refuses an upgrade whose ``migrate`` may have an effect, which every dry run, replica and restore would repeat.

A method that reaches something unknown is replicated by state, but a migration can only be refused. So unlike a method,
it may also read files, and use whatever differs between processes without acting on them. Two dry runs compare that.
"""

from __future__ import annotations

from io import IOBase
from types import FrameType
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.tasks import Discarded
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.watch.guard import TrialGuard
from rayrdma.framework.watch.known import INTERNAL_NAMES, VOUCHED_ATTRIBUTE, builtin_name
from rayrdma.model.errors import UsageError

_READS = frozenset(
    f"posix.{name}" for name in ("access", "fstat", "getcwd", "listdir", "lstat", "readlink", "scandir", "stat")
)
_READING_CLASSES = "posix.DirEntry.", "posix.ScandirIterator."
_HARMLESS = (
    *("numpy.fromfile", "pyarrow._csv.read_csv", "pyarrow._json.read_json", "os._Environ.", "platform."),
    *("socket.gethostname", "threading.Event.__init__", "threading.Event.is_set"),
)
"""The beginnings of the names of other unknown functions that have no effect. What they call is still judged."""
_READERS = frozenset(
    {"pandas.io.parquet.read_parquet", "pyarrow.parquet.core.read_table"}
    | {"pandas.io.feather_format.read_feather", "pyarrow.feather.read_table", "pyarrow.feather.read_feather"}
)
"""These only read, but through classes that can also write."""


class _MigrationGuard(TrialGuard):
    """Stops ``migrate`` before its first effect.

    Attributes:
        stopped: what that effect was; empty if there was none.
    """

    stopped = ""
    _leaves_caches = True  # no copy is involved, and a dry run has a process of its own

    def _judge_builtin(self, frame: FrameType, function: Any) -> None:
        name, owner = builtin_name(function), function.__self__
        is_read = name in _READS or name in INTERNAL_NAMES or name.startswith(_READING_CLASSES)
        if not (is_read or (isinstance(owner, IOBase) and _is_input_or_temporary(owner))):
            super()._judge_builtin(frame, function)

    def _on_unknown(self, what: str, frame: FrameType) -> None:
        if not what.partition(" ")[2].startswith(_HARMLESS):  # the name follows a verb
            super()._on_unknown(what, frame)

    def _is_for_method(self, frame: FrameType) -> bool:
        caller: FrameType | None = frame
        while caller is not None and not self._is_users(caller):
            if (module := caller.f_globals.get("__name__")) == "tempfile":  # each process has its own temporary files
                return False
            if f"{module}.{caller.f_code.co_qualname}" in _READERS:
                return False
            caller = caller.f_back
        return super()._is_for_method(frame)

    def _stop(self, what: str, frame: FrameType) -> None:
        self.stopped = self.stopped or what
        super()._stop(what, frame)


def _is_input_or_temporary(file: IOBase) -> bool:
    return file.closed or not file.writable() or (type(getattr(file, "name", "")) is int and file.seekable())


def migrate_without_effects(cls: Any, old: Any) -> Any:
    """Call a class's ``migrate``. Raise UsageError if it tries to have an effect, even if it has caught that error."""
    guard = _MigrationGuard(Execution())
    try:
        migrated = guard.run(cls, cls.migrate, (old,), {})
    except (Exception, Discarded):
        if not guard.stopped:
            raise
    finally:
        guard.end()
    if guard.stopped:
        raise UsageError(
            f"nothing was upgraded, because migrate {guard.stopped}, which every replica and dry run would repeat; "
            f"do that in a method after the upgrade, or list a package without effects in {VOUCHED_ATTRIBUTE}"
        )
    return migrated
