"""Virtual clocks and seeded randomness."""

from __future__ import annotations

import os
import random
import secrets
import time
import uuid
from collections.abc import Callable
from functools import partial
from threading import get_ident
from types import BuiltinFunctionType
from typing import Any

from rayrdma.framework.common import core_sharing
from rayrdma.framework.determinism import clock as method_clock
from rayrdma.framework.replica import clock as replica_clock
from rayrdma.system import steady_clock
from rayrdma.testing.world import real_time
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker
from rayrdma.transports import packets

START_OF_TIME_NS = 1_893_456_000 * 10**9
"""Every simulation begins at 2030-01-01 00:00 UTC."""
YIELD_S = 0.0005
"""How long ``sched_yield`` takes. This is as long as the longest busy wait, which therefore polls only twice."""


class _TimeFunction(partial[Any]):
    """A replacement for a function of `time`, which is pickled and digested by that function's name."""

    __module__ = "time"
    __name__: str

    @classmethod
    def create(cls, name: str, function: Callable[..., Any]) -> _TimeFunction:
        """Return the replacement for ``time.<name>``."""
        (created := cls(function)).__name__ = name
        return created

    def __reduce__(self) -> str:
        return self.__name__


def install(kernel: Kernel, linker: Linker) -> None:
    """Replace the framework's clocks and random sources, and the clocks that the test itself reads."""

    def monotonic_ns() -> int:
        return kernel.read_clock() - kernel.current.process.node.boot_ns

    def monotonic() -> float:
        return (kernel.read_clock() - kernel.current.process.node.boot_ns) / 1e9

    def time_ns() -> int:
        return START_OF_TIME_NS + kernel.read_clock() + kernel.current.process.node.wall_offset_ns

    def clock_gettime_ns(clock: int) -> int:
        return time_ns() if clock == time.CLOCK_REALTIME else monotonic_ns()

    def sleep_between_polls(seconds: float) -> None:
        kernel.wait((), seconds, "its next poll")

    def on_simulated_thread(real: Callable[..., Any], fake: Callable[..., Any], *args: Any) -> Any:
        has_ended = kernel.closed and kernel.current is kernel.main  # a fiber that unwinds must not really sleep
        return (fake if get_ident() == kernel.real_thread and not has_ended else real)(*args)

    for_everyone: dict[str, Callable[..., Any]] = {
        "monotonic": monotonic,
        "monotonic_ns": monotonic_ns,
        "time": lambda: time_ns() / 1e9,
        "time_ns": time_ns,
        "sleep": kernel.sleep,
    }
    for name, fake in for_everyone.items():
        linker.replace(time, name, fake)
        real = getattr(time, name)
        virtual = partial(on_simulated_thread, real, fake)
        linker.patch(time, name, _TimeFunction.create(name, method_clock.wrap(name, virtual)))
        linker.patch(method_clock.system, name, virtual)
        if isinstance(real, BuiltinFunctionType):  # a script may have imported it by name, and pickle it with a class
            linker.patch(real_time, name, real)
            linker.on_unlink(partial(setattr, real, "__module__", real.__module__))
            real.__module__ = real_time.__name__
    linker.replace(time, "sleep", sleep_between_polls)
    linker.replace(time, "perf_counter", monotonic)
    linker.replace(time, "perf_counter_ns", monotonic_ns)
    linker.replace(time, "thread_time", lambda: kernel.now)
    linker.replace(time, "clock_gettime_ns", clock_gettime_ns)
    linker.replace(time, "clock_gettime", lambda clock: clock_gettime_ns(clock) / 1e9)
    linker.allow(time, "strftime", "gmtime", "localtime")
    linker.substitute(replica_clock.elapsed_ns, monotonic_ns)
    linker.substitute(steady_clock.monotonic, monotonic)
    linker.substitute(steady_clock.monotonic_ns, monotonic_ns)
    linker.replace(os, "sched_yield", partial(kernel.sleep, YIELD_S))
    linker.substitute(packets.yield_cpu, partial(kernel.sleep, YIELD_S))
    linker.substitute(core_sharing.context_switches, lambda: (0, 0))  # simulated threads have no cores to share

    entropy = random.Random(kernel.random.getrandbits(64))
    linker.replace(os, "urandom", entropy.randbytes)
    linker.replace(uuid, "uuid4", lambda: uuid.UUID(int=entropy.getrandbits(128), version=4))
    linker.allow(uuid, "UUID")
    linker.replace(secrets, "randbits", entropy.getrandbits)
    linker.replace(secrets, "token_bytes", entropy.randbytes)
    linker.replace(secrets, "token_hex", lambda size: entropy.randbytes(size).hex())
