"""The metrics of a service: its throughput, latency and longest outage, as its clients saw them."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.unknowns import CannotCheck

from .records import LATENCY, RESENT_NAME, TIME_DIGITS, Call, read_calls

MIN_BACKLOG = 20
"""A client has a backlog if this many arrivals were expected after its last one. Chance explains that once in e^20."""
BISECTIONS = 60


class _Backlog(NamedTuple):
    """The arrivals that one client of an open loop never started. They were due evenly from ``since`` to the end."""

    since: float
    requests: float


def performance(observation: Observation) -> dict[str, float | None]:
    """Return the throughput in requests per second, the times in milliseconds, and counts of requests."""
    noted = observation.samples.get(LATENCY)
    if noted and (first := min(noted.processes)) < observation.n - observation.protocol.clients:
        raise CannotCheck(f"p{first} notes {LATENCY!r}, which is the clients' sample; give that note another name")
    calls = read_calls(observation)
    answered = sorted((call.answered, call.due) for call in calls if call.answered is not None)
    is_whole = observation.has_run_its_duration or observation.ended  # or else a limit has cut the round short
    end = (is_whole and observation.duration) or max((call.answered or call.started for call in calls), default=0.0)
    # Nobody waits for the request of a client that has crashed.
    waiting = [call.due for call in calls if call.answered is None and call.client not in observation.crashed]
    backlogs = _estimate_backlogs(calls, observation, end)
    latencies = sorted(time - due for time, due in answered)
    ages = sorted(latencies + [max(0.0, end - due) for due in waiting])

    def percentile(share: float) -> float | None:
        # The wait of an unanswered request is only a lower bound of its latency, so it must not lower the result.
        if not latencies:
            return None
        return round(max(_quantile(share, latencies, (), end), _quantile(share, ages, backlogs, end)), TIME_DIGITS)

    outage = _longest_outage(answered, min([*waiting, *(each.since for each in backlogs), end]), end)
    return {
        "throughput": 1000 * len(answered) / end if end else None,
        "latency_p50": percentile(0.5),
        "latency_p99": percentile(0.99),
        "longest_outage": max([outage, *_outages_before_crashes(calls, answered, observation)]),
        "unanswered": len(calls) - len(answered) + round(sum(backlog.requests for backlog in backlogs)),
        "resent": len(observation.samples.get(RESENT_NAME, ())),
    }


def stalled_since(observation: Observation) -> float | None:
    """Return the time of the last reply, if the round has run its duration and ends in an outage beyond ``retry``."""
    calls = read_calls(observation)
    replies = [call.answered for call in calls if call.answered is not None]
    waiting = [call.started for call in calls if call.answered is None and call.client not in observation.crashed]
    if not (replies and waiting and observation.duration):
        return None
    outage = observation.duration - max(max(replies), min(waiting))
    return max(replies) if outage > getattr(observation.protocol, "retry", math.inf) else None


def _estimate_backlogs(calls: Sequence[Call], observation: Observation, end: float) -> list[_Backlog]:
    """Return the backlogs at their expected sizes. Far beyond capacity, their arrivals are too many to draw."""
    if observation.duration is None:
        return []
    per_ms = getattr(observation.protocol, "rate", 0) / 1000 / observation.protocol.clients
    last_due = {call.client: call.due for call in calls if call.client not in observation.crashed}
    backlogs = (_Backlog(due, per_ms * (end - due)) for due in last_due.values())
    return [backlog for backlog in backlogs if backlog.requests >= MIN_BACKLOG]


def _quantile(share: float, times: Sequence[float], backlogs: Sequence[_Backlog], end: float) -> float:
    """Return the shortest time that covers a share of the sorted ``times`` and of the waits in the backlogs."""
    needed = share * (len(times) + sum(backlog.requests for backlog in backlogs))
    if not backlogs:
        return times[math.ceil(needed) - 1]
    low, high = 0.0, max(end, times[-1])
    for _ in range(BISECTIONS):
        middle = (low + high) / 2
        covered = sum(backlog.requests * min(1.0, middle / (end - backlog.since)) for backlog in backlogs)
        if covered + bisect_right(times, middle) < needed:
            low = middle
        else:
            high = middle
    return high


def _longest_outage(answered: Sequence[tuple[float, float]], waiting_since: float, end: float) -> float:
    """Return the longest time in which some request was due and none was answered.

    Args:
        answered: the time of each reply and the intended start of its request, sorted.
        waiting_since: the earliest intended start of an unanswered request, or ``end``.
    """
    longest, until = 0.0, end
    for time, due in reversed(answered):
        longest = max(longest, until - max(time, waiting_since))
        until, waiting_since = time, min(waiting_since, due)
    return round(max(longest, until - waiting_since), TIME_DIGITS)


def _outages_before_crashes(
    calls: Sequence[Call], answered: Sequence[tuple[float, float]], observation: Observation
) -> Iterator[float]:
    """Yield the outages that clients saw before they crashed. Their last retries show how long they waited at least."""
    if not observation.crashed or (resent := observation.samples.get(RESENT_NAME)) is None:
        return
    last_retries = dict(zip(resent.processes, resent.times, strict=True))
    earliest = {call.client: call.due for call in reversed(calls) if call.answered is None}
    replies = [time for time, _ in answered]
    for client in observation.crashed & earliest.keys() & last_retries.keys():
        since, until = earliest[client], last_retries[client]
        times = since, *replies[bisect_right(replies, since) : bisect_right(replies, until)], until
        yield round(max(later - earlier for earlier, later in pairwise(times)), TIME_DIGITS)
