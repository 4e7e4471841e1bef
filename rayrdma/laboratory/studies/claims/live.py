"""The table's measurements on Ray: each protocol's latency with real actors, and a leader killed in mid-round.

A *round* executes the protocol once. A *delay* is a one-way trip of a message or of a memory operation.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

import msgspec

from rayrdma.laboratory.experiment import Experiment, RunConfig
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.results.quantities import percentile
from rayrdma.laboratory.results.recording import Recording
from rayrdma.laboratory.results.result import DECIDED, UNKNOWN, Result
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from rayrdma.protocols import PROTOCOLS
from rayrdma.protocols.fast_paxos import FastPaxos

from .delays import CLAIMED_DELAYS

INPUTS = ("lock=ana", "lock=ben", "lock=cleo")
"""The values that the three processes propose. Each requests the same lock for a different owner."""
TRANSPORT = "shm"
ROUNDS = 200


class Latency(msgspec.Struct, frozen=True):
    """One protocol's latency over many rounds on the same actors.

    Attributes:
        transports: the number of (process, memory) pairs that used each transport.
        messages: the transport that carried the messages.
        seconds: for each round, the time from the first decider's call of the protocol to its decision.
        delays: the number of rounds by the delays to their first decision, such as ``{"2": 200}``.
        holds: True if every round decided and the most frequent delay count is the claimed one.
    """

    protocol: str
    transports: dict[str, int]
    messages: str
    rounds: int
    verdict: str
    reason: str
    delays: dict[str, int]
    seconds: list[float]
    p50: float | None
    p99: float | None
    holds: bool


class Kill(msgspec.Struct, frozen=True):
    """The result of one extra round in which the leader's OS process is killed with SIGKILL.

    Attributes:
        fault: the crash, as text that says after which operation it happened.
        decisions: the value that each survivor decided, keyed by process name, such as "p1".
        seconds: the time from the start of the round to the first survivor's decision.
        holds: True if all survivors decided the same value.
    """

    protocol: str
    fault: str
    inputs: list[Any]
    decisions: dict[str, Any]
    first_decider: int | None
    seconds: float | None
    delays: int | None
    verdict: str
    reason: str
    holds: bool


def measure_live(protocol: str, rounds: int = ROUNDS, kill: bool = True) -> tuple[Latency, Kill | None]:
    """Time ``rounds`` failure-free rounds on Ray and then, if ``kill`` is set, one round whose leader is killed.

    All rounds use the same actors. The second result is None if ``kill`` is False or a failure-free round did not
    decide.

    Raises:
        EnvironmentProblem: a round has no verdict, so it neither confirms nor refutes the claim.
    """
    from rayrdma.actors.coordinator import Coordinator  # import Ray only when it is needed

    protocol_class = PROTOCOLS[protocol]
    run = RunConfig("ray", TRANSPORT, rounds=rounds)
    scenario = Experiment(protocol, _inputs(protocol_class), run=run).scenario()
    with Coordinator.start(scenario) as coordinator:
        common_case = Recording(scenario, "ray", None)
        common_case.transports, common_case.messages = coordinator.transports, coordinator.messages
        for observation in coordinator.rounds():
            if not common_case.add(observation):
                break
        latency = _latency(protocol, _result_with_verdict(common_case))
        if not kill or latency.verdict != DECIDED:
            return latency, None
        operation = "swap" if protocol_class.needs_graph else "write" if protocol_class.needs_memories else "send"
        after = After(operation, 2)
        coordinator.crash_after(0, after)
        killed = Recording(scenario, "ray", None)
        killed.add(coordinator.run_round(rounds + 1))
    return latency, _kill(protocol, str(Crash(process=0, at=after)), _result_with_verdict(killed))


def _result_with_verdict(recording: Recording) -> Result:
    result = recording.result()
    if result.verdict == UNKNOWN:
        raise EnvironmentProblem(
            f"{result.protocol} could not be measured on Ray; try again on an idle host: {result.reason}"
        )
    return result


def _latency(protocol: str, result: Result) -> Latency:
    log = [round for round in result.round_log if round.decided]
    seconds = [round.first_decision_seconds for round in log if round.first_decision_seconds is not None]
    delays = Counter(str(round.first_decision_delays) for round in log)
    usual = max(delays, key=lambda count: delays[count], default="")
    return Latency(
        protocol=protocol,
        transports=result.transports,
        messages=result.messages,
        rounds=result.rounds,
        verdict=result.verdict,
        reason=result.reason,
        delays=dict(delays),
        seconds=seconds,
        p50=percentile(seconds, 50) if seconds else None,
        p99=percentile(seconds, 99) if seconds else None,
        holds=result.verdict == DECIDED and usual == str(CLAIMED_DELAYS[protocol][0]),
    )


def _kill(protocol: str, fault: str, result: Result) -> Kill:
    [round] = result.round_log
    survivors = {f"p{id}" for id in range(1, len(INPUTS))}
    return Kill(
        protocol=protocol,
        fault=fault,
        inputs=result.inputs,
        decisions=result.decisions,
        first_decider=round.first_decider,
        seconds=round.first_decision_seconds,
        delays=round.first_decision_delays,
        verdict=result.verdict,
        reason=result.reason,
        holds=result.verdict == DECIDED and set(result.decisions) == survivors,
    )


def _inputs(protocol: type[Protocol]) -> tuple[Value, ...]:
    """Return the inputs for the common case.

    Fast Paxos gets equal values, because all its processes propose at once and its common case has no collision.
    """
    if protocol.binary:
        return (1,) * len(INPUTS)
    return INPUTS[:1] * len(INPUTS) if issubclass(protocol, FastPaxos) else INPUTS
