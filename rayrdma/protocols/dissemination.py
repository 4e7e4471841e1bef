"""Spreading a decision: every process that decides, or learns the decision, sends it once to all others.

Links are reliable, so if any correct process decides, all correct processes decide.
"""

from __future__ import annotations

from rayrdma.model.process import Process
from rayrdma.model.regions import Record, Value


class Decision(Record, frozen=True):
    """The message that announces that ``value`` has been decided."""

    value: Value


def decide_and_tell(process: Process, value: Value) -> None:
    """Decide ``value``, then send the decision to all other processes."""
    process.decide(value)
    for other in range(process.n):
        if other != process.id:
            process.send(other, Decision(value))


async def learn(process: Process) -> None:
    """Wait for another process's decision, then decide the same value and relay it."""
    _, decision = await process.receive(Decision)
    decide_and_tell(process, decision.value)
