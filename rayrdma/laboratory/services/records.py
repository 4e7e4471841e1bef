"""What the clients record about their requests, and how a check or a metric reads that back.

The records are numeric samples, so a run needs no trace. They all have one name, which preserves the order of the
simulator's events even among those that have the same time. A client notes

    when it starts a request:   number, key and operation, the expected value's id, how late it starts
    when it gets the reply:     minus the number, the result's id

No two requests store the same value, so a value's *id* can name the request that stored it.
"""

from __future__ import annotations

from collections import defaultdict
from typing import get_args

import msgspec

from rayrdma.laboratory.checks.observation import Observation, cached_per_observation
from rayrdma.model.process import Process

from .messages import Operation, Request

LATENCY = "latency"
SAMPLE_NAME = "_requests"
RESENT_NAME = "_resent"
"""A separate sample for each time that a request is sent again."""
OPERATIONS: tuple[Operation, ...] = get_args(Operation)
START_SAMPLES, REPLY_SAMPLES = 4, 2
TIME_DIGITS = 6
"""Clocks count nanoseconds. Further digits of a difference in milliseconds are the noise of floats."""
EMPTY, FOREIGN = 0, -1
"""The ids of None, and of any value that no client could have stored."""


def make_value(client: int, number: int, size: int) -> str:
    """Return the value that a request stores."""
    return f"p{client}#{number}".ljust(size, ".")


def value_id(value: str | None, n: int, size: int) -> int:
    """Return the id of a value in a run with ``n`` processes and values of ``size`` bytes."""
    if value is None:
        return EMPTY
    try:
        client, number = map(int, value[1:].rstrip(".").split("#"))
    except ValueError:
        return FOREIGN
    id = number * n + client
    is_exact = 0 <= client < n <= id < 2**53  # a sample is a float
    return id if is_exact and value == make_value(client, number, size) else FOREIGN


def describe_value(id: int, n: int) -> str:
    """Return the value with this id, without its padding."""
    if id == FOREIGN:
        return "a value that no client wrote"
    return "None" if id == EMPTY else make_value(id % n, id // n, 0)


def note_start(process: Process, request: Request, expected: int, late: float) -> None:
    """Record a request before it is first sent, which is ``late`` milliseconds after it was due."""
    process.note(SAMPLE_NAME, request.number)
    process.note(SAMPLE_NAME, request.key * len(OPERATIONS) + OPERATIONS.index(request.operation))
    process.note(SAMPLE_NAME, expected)
    process.note(SAMPLE_NAME, late)


def note_reply(process: Process, number: int, result: int) -> None:
    """Record the first reply to a request."""
    process.note(SAMPLE_NAME, -number)
    process.note(SAMPLE_NAME, result)


class Call(msgspec.Struct, gc=False):
    """One request, as its client saw it. Values are given by their ids, and times are in milliseconds.

    Attributes:
        due: the time at which the request should have started.
        started, answered: the times of its first send and of its reply. The latter is None if there was no reply.
        start_position, reply_position: where those two records are among all records of the run.
    """

    client: int
    number: int
    operation: Operation
    key: int
    expected: int
    due: float
    started: float
    start_position: int
    result: int = EMPTY
    answered: float | None = None
    reply_position: int = 0


@cached_per_observation
def read_calls(observation: Observation) -> list[Call]:
    """Return all requests of a run. Those of one client are in the order in which it started them."""
    samples = observation.samples.get(SAMPLE_NAME)
    if samples is None:
        return []
    calls: list[Call] = []
    waiting: dict[tuple[int, int], Call] = {}
    unfinished: defaultdict[int, list[float]] = defaultdict(list)  # on Ray, two clients' records may interleave
    entries = zip(samples.times, samples.processes, samples.values, strict=True)
    for position, (time, client, value) in enumerate(entries):
        record = unfinished[client]
        record.append(value)
        if record[0] > 0 and len(record) == START_SAMPLES:
            number, (key, operation) = int(record[0]), divmod(int(record[1]), len(OPERATIONS))
            call = Call(client, number, OPERATIONS[operation], key, int(record[2]), time - record[3], time, position)
            calls.append(waiting.setdefault((client, number), call))
            record.clear()
        elif record[0] < 0 and len(record) == REPLY_SAMPLES:
            call = waiting.pop((client, -int(record[0])))
            call.result, call.answered, call.reply_position = int(record[1]), time, position
            record.clear()
    return calls
