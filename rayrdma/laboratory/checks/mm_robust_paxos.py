"""Checks of Byzantine agreement on a graph (I4, I8 and I9 of `rayrdma.protocols.mm_robust_paxos`).

The other invariants have the same checks as in Robust Backup.
"""

from __future__ import annotations

from collections import Counter

from rayrdma.model import trace
from rayrdma.model.operations import WRITE
from rayrdma.protocols.mm_broadcast import byzantine_tolerance
from rayrdma.protocols.mm_robust_paxos import Attested, Header, max_message_bytes, max_messages
from rayrdma.protocols.paxos import FIRST_BALLOT
from rayrdma.protocols.sizes import fits

from .broadcast import COMMON_BROADCAST_CHECKS, deliveries, i5_all_deliver_the_same
from .observation import Check, Observation, Violation, events
from .robust_backup import ROBUST_BACKUP


def _tolerance(observation: Observation) -> int:
    assert observation.graph is not None
    assert observation.graph.resilience is not None
    return byzantine_tolerance(observation.n, observation.graph.resilience)


def i4_one_certificate_a_number(observation: Observation) -> Violation | None:
    """Check I4: for each origin and number, at most one message has enough attestations for a certificate."""
    needed = observation.n - _tolerance(observation) - len(observation.byzantine)
    attesters: dict[Header, set[int]] = {}
    certifiable: dict[tuple[int, int], Header] = {}
    for _, event in events(observation, trace.Sent):
        if isinstance(event.message, Attested) and event.process not in observation.byzantine:
            header = event.message.header.value
            attesters.setdefault(header, set()).add(event.process)
            if len(attesters[header]) < needed:
                continue
            other = certifiable.setdefault((header.origin, header.number), header)
            if other != header:
                first, second = (", ".join(f"p{id}" for id in sorted(attesters[each])) for each in (other, header))
                what = f"{first} attested message {header.number} of p{header.origin}, and {second} a different one"
                return Violation("I4", f"{what}; with the Byzantine processes, each has a certificate")
    return None


def i8_what_is_kept_is_bounded(observation: Observation) -> Violation | None:
    """Check I8: a correct process keeps few enough copies of each origin, and delivers no oversized message."""
    n = observation.n
    for _, event in events(observation, trace.Issued):
        is_own_copies = event.operation is WRITE and event.process not in observation.byzantine
        if is_own_copies and len(event.argument) > max_messages(n):
            ((origin, count),) = Counter(copy.value.origin for copy in event.argument).most_common(1)
            if count > max_messages(n):
                return Violation("I8", f"p{event.process} keeps {count} copies of p{origin}")
    for process, origin, sent in deliveries(observation):
        if not fits(sent, max_message_bytes(n)):
            return Violation("I8", f"p{process} delivered the oversized message {sent.number} of p{origin}")
    return None


def i9_a_timely_turn_decides(observation: Observation) -> Violation | None:
    """Check I9 whenever a turn ends, and at the end of the run. It does not apply if more than f processes fail."""
    correct = set(range(observation.n)) - observation.byzantine - observation.crashed
    if len(correct) < observation.n - _tolerance(observation):
        return None
    undecided = dict.fromkeys(correct, FIRST_BALLOT)  # with the ballot of each one's turn
    latest = FIRST_BALLOT
    in_flight = 0

    def missed_turn() -> Violation | None:
        leader = (latest - FIRST_BALLOT) % observation.n
        if in_flight or leader not in correct or set(undecided.values()) != {latest}:
            return None
        return Violation("I9", f"p{min(undecided)} has not decided in turn {latest}, although p{leader} had the time")

    for event in observation.trace or ():
        if getattr(event, "process", None) not in correct:
            continue
        match event:
            case trace.Sent(to=other) if other in correct:
                in_flight += 1
            case trace.Delivered(sender=other) if other in correct:
                in_flight -= 1
            case trace.Issued():
                in_flight += 1
            case trace.Responded():
                in_flight -= 1
            case trace.Decided():
                del undecided[event.process]
            case trace.Noted(what="turn"):
                # A live trace may show another process in the middle of a step, before it has sent its messages.
                if not observation.live and (violation := missed_turn()):
                    return violation
                undecided[event.process] = event.value
                latest = max(latest, event.value)
    return missed_turn() if observation.ended else None


MM_ROBUST_PAXOS: tuple[Check, ...] = (
    *COMMON_BROADCAST_CHECKS,
    i4_one_certificate_a_number,
    i5_all_deliver_the_same,
    *ROBUST_BACKUP,
    i8_what_is_kept_is_bounded,
    i9_a_timely_turn_decides,
)
