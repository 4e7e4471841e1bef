"""Calls of some callers at once, timed; and what is left of them after a ``kill -9``."""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from inspect import iscoroutinefunction
from itertools import chain
from typing import Any

from rayrdma.actors.laboratory.call_benchmark import MANY, Contender

from .figures import Figure, against, figure

CALLERS = 1, 8, 100
SECONDS, TURNS = 0.3, 4
"""For so long all callers of one contender call, and then the next one has its turn, for machines are not steady."""
BEFORE, AFTER = 0.5, 1.0
"""Seconds that a caller counts before a kill, and at least after it."""
PATIENCE = 30.0
"""Seconds after which nobody waits for an answer any more."""


def time_calls(
    contenders: Sequence[Contender], runner: asyncio.Runner, callers: Sequence[int] = CALLERS, seconds: float = SECONDS
) -> list[Figure]:
    """Calls that change the counter, and that read it, of some callers at once, beside those of the first contender."""
    for each in contenders:  # the first call of each caller connects it
        burst(each.add, max(callers), seconds, runner)
    figures = []
    for together in callers:
        who = f"{together} caller{'s' * (together > 1)}"
        adds, gets = {each.name: each.add for each in contenders}, {each.name: each.get for each in contenders}
        figures += by_turns(f"a call, {who}", adds, runner, together, seconds)
        figures += by_turns(f"a read, {who}", gets, runner, together, seconds)
    if many := {each.name: each.add_many for each in contenders if each.add_many is not None}:
        figures += by_turns(f"{MANY} calls at once", many, runner, 1, seconds, MANY)
    return figures


def by_turns(
    what: str,
    asks: Mapping[str, Callable[[], Any]],
    runner: asyncio.Runner,
    callers: int,
    seconds: float,
    calls: int = 1,
) -> list[Figure]:
    """How long each of these takes, which makes so many calls at once, beside the first of them."""
    times: dict[str, list[int]] = {name: [] for name in asks}
    for _ in range(TURNS):
        for name, ask in asks.items():
            times[name] += burst(ask, callers, seconds, runner)
    unit, scale = ("us", 1e-3) if calls == 1 else ("ms", 1e-6)
    # So many calls are under way at all times: that is their rate times their mean.
    first, *others = (
        figure(f"{what}: {name}", taken, unit, scale, callers * calls * 1e9 / statistics.fmean(taken))
        for name, taken in times.items()
    )
    return [first, *(against(each, next(iter(asks)), first) for each in others)]


def burst(ask: Callable[[], Any], callers: int, seconds: float, runner: asyncio.Runner) -> list[int]:
    """Nanoseconds of each call of so many callers, who ask again as soon as they have an answer."""
    clock = time.perf_counter_ns
    until = clock() + seconds * 1e9

    def call(_: int) -> list[int]:
        times: list[int] = []
        while (start := clock()) < until or not times:  # on a busy machine a caller may begin after the end
            ask()
            times.append(clock() - start)
        return times

    async def call_in_loop() -> list[int]:
        times: list[int] = []
        while (start := clock()) < until or not times:
            await ask()
            times.append(clock() - start)
        return times

    async def call_together() -> list[list[int]]:
        return await asyncio.gather(*(call_in_loop() for _ in range(callers)))

    if iscoroutinefunction(ask):
        return list(chain(*runner.run(call_together())))
    with ThreadPoolExecutor(callers) as pool:
        return list(chain(*pool.map(call, range(callers))))


def lose(one: Contender, runner: asyncio.Runner) -> list[Figure]:
    """Kill who leads while a caller counts: how many answered calls are gone, and the caller's longest wait."""

    def wait_for(ask: Callable[[], Any]) -> Any:
        return runner.run(ask()) if iscoroutinefunction(ask) else ask()

    def kill() -> int:
        time.sleep(BEFORE)
        one.kill()
        return answered

    answered: int = wait_for(one.get)
    lost, longest = 0, 0.0
    with ThreadPoolExecutor(1) as pool:
        killing, until = pool.submit(kill), time.perf_counter() + BEFORE + AFTER
        while (start := time.perf_counter()) < until or not killing.done():
            try:
                value = wait_for(one.add)
                answered += 1
            except OSError:
                value = patiently(lambda: wait_for(one.get))
            longest = max(longest, time.perf_counter() - start)
            lost = max(lost, answered - value)
    gone = Figure(f"answered calls lost by kill -9: {one.name}", lost, None, "")
    return [
        against(gone, "those before it", Figure("", killing.result(), None, "")),
        Figure(f"longest wait at a kill -9: {one.name}", longest * 1e3, None, "ms"),
    ]


def patiently(ask: Callable[[], Any]) -> Any:
    """The answer, as soon as there is one.

    Raises:
        OSError: there was none for long.
    """
    until = time.monotonic() + PATIENCE
    while True:
        try:
            return ask()
        except OSError:
            if time.monotonic() > until:
                raise
            time.sleep(0.01)
