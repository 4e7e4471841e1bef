"""The clocks of `time` and `datetime` inside a replicated method. All of them read log time, also the monotonic one."""

from __future__ import annotations

import operator
from bisect import bisect_right
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime
from functools import partial
from math import inf
from types import ModuleType, SimpleNamespace
from typing import Any

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.state_machine.context import MethodContext, current_context
from rayrdma.framework.determinism.callers import PER_PROCESS_WORK, CallerRule
from rayrdma.framework.determinism.construction import CONSTRUCTION
from rayrdma.framework.determinism.in_place import find_builtin, redirect, redirect_class_methods, unpatched
from rayrdma.framework.determinism.patches import Patch
from rayrdma.framework.determinism.sources import has_logged_sources, has_own_sources, sources_of

TICK_NS = 250
"""How far each reading advances a command's clock: enough to change a float, so that two readings differ."""
MAX_LAG_NS, LAG_DIVISOR = 1_000_000, 64
"""A command's clock jumps if it is this far behind the leader's, and by more than one part in this many of the
command's duration. The second limit keeps the number of jumps small in a long polling loop.
"""
_BLOCKING_PACKAGES = (
    *("threading", "queue", "subprocess", "selectors", "socket", "socketserver", "ssl", "asyncio", "concurrent"),
    "multiprocessing",
)
"""The packages that really wait for the deadlines that they compute, and therefore need the real clock."""
_CALLERS = CallerRule(PER_PROCESS_WORK, _BLOCKING_PACKAGES)
MONOTONIC_CLOCKS = "monotonic", "monotonic_ns"

system = SimpleNamespace()
"""The real ``time_ns``, ``monotonic_ns`` and ``sleep``. A simulation replaces them with its own."""


def _read_ns(context: MethodContext) -> int | None:
    """Read the method's clock. Return None if the caller must read the real one."""
    if not (has_own_sources(context) and _CALLERS.is_method_calling()):
        return None
    execution = context.execution
    if context.moment is READ_MOMENT:
        return (execution.log_time_ns or system.time_ns)()
    return advance_clock(context)


def advance_clock(context: MethodContext) -> int:
    """Read a command's clock. Do that after it has blocked, or its next timeout would count from before the wait."""
    now_ns = _catch_up(context)
    context.execution.clock_ns = now_ns + TICK_NS
    return now_ns


def _catch_up(context: MethodContext) -> int:
    """Return a command's time, which follows the leader's clock in jumps that are logged with the command."""
    execution, moment = context.execution, context.moment
    now_ns, jumps = max(execution.clock_ns, moment.time_ns, moment.clock_ns), moment.clock_jumps
    if execution.is_first and not execution.is_replay and execution.log_time_ns is not None:
        real_ns = execution.log_time_ns()
        # Earlier commands of the batch may have slept, which is no part of this command's duration.
        duration_ns = now_ns - max(moment.time_ns, moment.clock_ns)
        if real_ns - now_ns <= max(MAX_LAG_NS, duration_ns // LAG_DIVISOR):
            return now_ns
        jumps.append((now_ns, real_ns))
        return real_ns
    if jumps and (index := bisect_right(jumps, (now_ns, inf))):
        now_ns = max(now_ns, jumps[index - 1][1])
    # After an outside effect, a replay may take other steps than the leader did. It must still reach its deadlines.
    sources = sources_of(context)
    previous_ns, sources.read_at_ns = sources.read_at_ns, system.monotonic_ns()
    leaders_end_ns = max(execution.logged_clock_ns, jumps[-1][1] if jumps else 0)
    is_past_leader = execution.effect and now_ns > leaders_end_ns
    elapsed_ns: int = sources.read_at_ns - previous_ns if is_past_leader and previous_ns is not None else 0
    return now_ns + elapsed_ns


def wrap(name: str, real: Callable[..., Any]) -> Callable[..., Any]:
    """Return the replacement for ``time.sleep`` or one of the four clocks. Outside a method, it calls ``real``."""
    if name == "sleep":
        return partial(sleep, real)
    is_monotonic, is_in_ns = name in MONOTONIC_CLOCKS, name.endswith("_ns")
    construction = CONSTRUCTION.get

    def read() -> Any:
        if (context := current_context(None)) is not None:
            if (now_ns := _read_ns(context)) is None:
                return real()
        elif is_monotonic and construction(None) is not None and _CALLERS.is_method_calling():
            now_ns = system.time_ns()  # comparable with log time
        else:
            return real()
        return now_ns if is_in_ns else now_ns / 1e9

    return read


def sleep(real: Callable[[float], None], seconds: float) -> None:
    """Sleep, and advance the clock if a command is calling. A replay only advances the clock."""
    if (context := current_context(None)) is None or not (has_logged_sources(context) and _CALLERS.is_method_calling()):
        return real(seconds)
    duration_ns = round((seconds if isinstance(seconds, float) else operator.index(seconds)) * 1e9)
    if seconds < 0 or duration_ns >= 2**63:
        return real(seconds)  # raises
    end_ns = _catch_up(context) + duration_ns
    if not context.execution.is_replay:
        system.sleep(seconds)
    context.execution.clock_ns, sources_of(context).read_at_ns = end_ns, system.monotonic_ns()
    return None


def _method_time_ns() -> int | None:
    return None if (context := current_context(None)) is None else _read_ns(context)


def _defaulting_to_now(real: Callable[..., Any]) -> Callable[..., Any]:
    def convert(*args: Any) -> Any:
        if (not args or (len(args) == 1 and args[0] is None)) and (now_ns := _method_time_ns()) is not None:
            return real(now_ns // 10**9)
        return real(*args)

    return convert


def _formatting_now(localtime: Callable[[int], Any], count: int, real: Callable[..., str]) -> Callable[..., str]:
    def format_time(*args: Any) -> str:
        if len(args) == count and (now_ns := _method_time_ns()) is not None:
            return real(*args, localtime(now_ns // 10**9))
        return real(*args)

    return format_time


def monotonic_patches(time: ModuleType) -> Iterator[Patch]:
    """Yield the patches for the monotonic clocks, which a constructor needs too."""
    for name in ("time_ns", "monotonic_ns", "sleep"):
        setattr(system, name, unpatched(find_builtin(time, name)))
    for name in MONOTONIC_CLOCKS:
        yield from redirect(find_builtin(time, name), partial(wrap, name))


def time_patches(time: ModuleType) -> Iterator[Patch]:
    """Yield the patches for the rest of `time`."""
    for name in ("time", "time_ns", "sleep"):
        yield from redirect(find_builtin(time, name), partial(wrap, name))
    localtime = unpatched(find_builtin(time, "localtime"))
    for name in ("localtime", "gmtime", "ctime"):
        yield from redirect(find_builtin(time, name), _defaulting_to_now)
    yield from redirect(find_builtin(time, "strftime"), partial(_formatting_now, localtime, 1))
    yield from redirect(find_builtin(time, "asctime"), partial(_formatting_now, localtime, 0))


def _now(cls: Any, real: Callable[..., Any]) -> Callable[..., Any]:
    def now(*args: Any, **kwargs: Any) -> Any:
        result = real(*args, **kwargs)  # also checks the arguments
        if (now_ns := _method_time_ns()) is None:
            return result
        return cls.fromtimestamp(now_ns // 1000 / 1e6, *args, *kwargs.values())

    return now


def _utcnow(cls: Any, real: Callable[[], Any]) -> Callable[[], Any]:
    def utcnow() -> Any:
        if (now_ns := _method_time_ns()) is None:
            return real()
        return cls.fromtimestamp(now_ns // 1000 / 1e6, UTC).replace(tzinfo=None)

    return utcnow


def _today(cls: Any, real: Callable[[], Any]) -> Callable[[], Any]:
    return lambda: real() if (now_ns := _method_time_ns()) is None else cls.fromtimestamp(now_ns // 1000 / 1e6)


def datetime_patches(_: ModuleType) -> Iterator[Patch]:
    """Yield the patches for `datetime`. Its classes stay the same objects."""
    yield from redirect_class_methods((datetime, "now", _now), (datetime, "utcnow", _utcnow), (date, "today", _today))
