"""What every run returns, in both engines."""

from __future__ import annotations

import importlib.metadata
import platform
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from rayrdma.checks.observation import Observation, Violation
from rayrdma.model.process import says_what_lacks
from rayrdma.version import VERSION

DECIDED, DONE, VIOLATED, BLOCKED, UNKNOWN = "decided", "done", "violated", "blocked", "unknown"
EXIT_CODES = {DECIDED: 0, DONE: 0, VIOLATED: 1, BLOCKED: 2, UNKNOWN: 2}


class Round(msgspec.Struct, frozen=True):
    """One instance of the protocol.

    Attributes:
        first_decision_delays: causal depth of the decision that came first, in delays.
        first_decision_seconds: from that process's call of the protocol to its decision (live runs).
        first_decider: who that was.
        decided: how many processes decided.
        delays: "p0" -> causal depth of its decision, of those that decided.
        rounds_taken: the most rounds of a randomised protocol that one of them took; 0: it counts none.
        refused_by_devices: "p0" -> how many of its operations RDMA devices refused, of those of whom they did.
        slots: where agreement goes on, how many delays each slot took at the leader that decided it.
    """

    first_decision_delays: int | None
    first_decision_seconds: float | None
    first_decider: int | None
    decided: int
    delays: dict[str, int] = {}
    rounds_taken: int = 0
    refused_by_devices: dict[str, int] = {}
    slots: list[int] = []


class Result(msgspec.Struct, frozen=True):
    """A finished run.

    Attributes:
        transports: how many (process, memory) pairs used which transport; ``messages``: what carried messages.
        clients: how many of the processes, the last ones, only ask the others.
        machines: "node0" -> the parties that are on it, if there are several machines.
        needed: those of the machines whose loss is more than the protocol tolerates.
        addresses: "node0" -> the IP address of that machine, on Ray.
        topology: the name of the shared-memory graph, or None.
        names: "p0" -> what the graph's file calls this process, if it has names.
        decisions: "p0" -> value, of the last round; where agreement goes on, that of its last slot.
        slots: "p0" -> the last slot that it applied in the last round, where agreement goes on.
        first_decision_delays: of the last round that decided.
        first_decision_seconds: of the last round that decided; None in the simulator.
        never_struck: those of the faults that came too late, or not at all: whoever was to crash did not do so much.
        verdict: ``decided``, ``violated``, ``blocked`` or ``unknown``.
        reason: one line; for a blocked run the wait that can never end.
        signatures: "p0" -> {"made": ..., "verified": ...}, in the last round, of those that needed any.
        refused_by_devices: "p0" -> how many of its operations RDMA devices refused, in all rounds.
        queue_pairs: how many the RDMA devices of all processes held, towards memories.
        promises: what the protocol does not promise under these faults, or empty.
        checks: the names of the checks that the run was held against.
        folder: where it was written, if it was.
        diagram: the page with the space-time diagram of the last round, if one was written.
    """

    protocol: str
    engine: str
    transports: dict[str, int]
    messages: str
    processes: int
    memories: int
    seed: int
    inputs: list[Any]
    decisions: dict[str, Any]
    first_decision_delays: int | None
    first_decision_seconds: float | None
    faults: list[str]
    verdict: str
    reason: str
    rounds: int
    round_log: list[Round]
    signatures: dict[str, dict[str, int]]
    promises: str
    checks: list[str]
    violations: list[str]
    versions: dict[str, str]
    topology: str | None = None
    names: dict[str, str] = {}
    folder: str | None = None
    diagram: str | None = None
    refused_by_devices: dict[str, int] = {}
    queue_pairs: int = 0
    never_struck: list[str] = []
    slots: dict[str, int] = {}
    clients: int = 0
    machines: dict[str, list[str]] = {}
    needed: list[str] = []
    addresses: dict[str, str] = {}

    @property
    def exit_code(self) -> int:
        """0 decided or done, 1 violated, 2 blocked or unknown."""
        return EXIT_CODES[self.verdict]

    def json(self) -> bytes:
        """The result as one JSON object."""
        return msgspec.json.encode(self)


def log_round(observation: Observation, live: bool) -> Round:
    """What is kept of one round."""
    refused = {f"p{process}": count for process, count in observation.refused_by_devices.items()}
    if not observation.decisions:
        return Round(None, None, None, 0, refused_by_devices=refused)
    first = observation.decisions[0]
    seconds = first.time if live else None
    delays = {f"p{decided.process}": decided.depth for decided in observation.decisions}
    slots = [decided.depth for decided in observation.decisions if decided.slot and decided.depth]
    return Round(first.depth, seconds, first.process, len(delays), delays, observation.rounds_taken, refused, slots)


def judge(observation: Observation, violations: list[Violation], ended: bool) -> tuple[str, str]:
    """The verdict on one round, and its reason.

    Args:
        ended: the round came to an end by itself: nothing more can happen in it.
    """
    if violations:
        return VIOLATED, str(violations[0])
    if observation.undecided:
        return BLOCKED, "; ".join(_who_waits(observation.undecided))
    if not ended:
        return UNKNOWN, "more could happen when it ended: at its limit of events, or a play without a last 'and so on'"
    if not observation.protocol.decides:
        return DONE, "all that are alive did what they had to do"
    if not observation.decisions:
        return BLOCKED, "no process is left to decide"
    last = max(decided.slot for decided in observation.decisions)
    if last:
        return DECIDED, f"{last} slots were decided, and every request was answered"
    values = sorted({repr(decided.value) for decided in observation.decisions})
    absent = "".join(f"; p{process} {why}" for process, why in observation.absent.items())
    decided = f"{len(observation.decisions)} of {observation.n} processes decided"
    return DECIDED, f"{decided} {' and '.join(values)}{absent}"


TOLD_ONE_BY_ONE = 5
"""Of processes that wait for the same; more are counted."""


def _who_waits(undecided: Mapping[int, str]) -> Iterator[str]:
    waiting: dict[str, list[int]] = {}
    for id, what in undecided.items():
        waiting.setdefault(what, []).append(id)
    for what, (first, *others) in waiting.items():
        if len(others) < TOLD_ONE_BY_ONE:
            yield from (f"p{id} {_wait(what)}" for id in (first, *others))
        else:
            yield f"p{first} and {len(others)} more: {what}"


def _wait(what: str) -> str:
    return what if says_what_lacks(what) else f"waits for {what}"


def versions() -> dict[str, str]:
    """Of everything that could change a figure."""
    packages = ("ray", "numpy", "msgspec", "pyzmq", "pynacl", "cloudpickle")
    found = {"python": platform.python_version(), "rayrdma": VERSION, "numba": "not used"}  # releases had that key
    for package in packages:
        try:
            found[package] = importlib.metadata.version(package)
        except importlib.metadata.PackageNotFoundError:
            found[package] = "not installed"
    return found
