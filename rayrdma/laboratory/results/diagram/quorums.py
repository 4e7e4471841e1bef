"""Infers from a trace which responses a process counted when it decided: the quorum of the decision.

A *step* is everything that a process does in reaction to one event. An event's *causal depth* is the length of the
chain of events that led to it, in delays (one-way trips).

A trace does not record what protocol code waits for, only the event after which a process decided. The quorum is
inferred from that event:

* After a memory's response, the quorum is the responses to the same operation (kind, region, register and value) that
  the decider received from each memory before deciding. A read does not identify its phase, so it must also follow the
  same last write by the decider to that memory. If the process polled, only responses with the same causal depth as the
  last one belong to its last poll. A decision has exactly the depth of the deepest response that it counts; if the
  depths differ, the quorum is unknown.
* After a message, the quorum is the messages of the same type and phase that the decider received before deciding.
  These are the messages that equal the last one except for their signers and the lists that they carry.
* If the decider issued memory operations in the same step as its last request message, responses of both kinds count. A
  request message is one sent to several processes, or sent in a step that also issued memory operations.
* For a slot of a log, the quorum is the writes of that slot that were acknowledged before the decision. A follower has
  no quorum, because it learned the decision from the memories.
* After a message of a type that its sender sent only after deciding, the decider was notified of the decision and has
  no quorum. It may have received that message earlier, and processed it only after an unrelated response.

The quorum covers only the last wait, not the responses that a protocol counted in earlier phases.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from rayrdma.framework.core.consensus.entries import Entry
from rayrdma.laboratory.results.diagram.exchanges import Exchange, Message, exchanges_of, messages_of
from rayrdma.laboratory.results.diagram.formatting import format_parties, format_target, format_trace_value
from rayrdma.model.cached import cached_property
from rayrdma.model.operations import OPERATION_NAMES, READ_KINDS, WRITE_RANGE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.regions import Record
from rayrdma.model.signatures import Signed
from rayrdma.model.trace import Decided, Delivered, Event, Issued, LeaderChanged, Responded, Resumed, Sent


@dataclass(frozen=True)
class DecisionQuorum:
    """The inferred cause of one process's decision.

    Attributes:
        position: the index of the decision in the trace.
        exchanges, messages: the memory responses and messages that the process counted. Both are empty if it was
            notified of the decision, or if the quorum is unknown.
        told_by: the process that notified it of the decision, or None.
        unknown: the reason why the quorum cannot be inferred, or empty.
    """

    decided: Decided
    position: int
    exchanges: tuple[Exchange, ...] = ()
    messages: tuple[Message, ...] = ()
    told_by: int | None = None
    unknown: str = ""

    @property
    def parties(self) -> tuple[str, ...]:
        """The memories and processes whose responses were counted, such as ``m0`` and ``p2``."""
        memories = sorted({exchange.memory for exchange in self.exchanges})
        processes = sorted({message.sender for message in self.messages})
        return *(f"m{memory}" for memory in memories), *(f"p{process}" for process in processes)

    @property
    def refusals(self) -> tuple[str, ...]:
        """The counted memories that responded with a NAK."""
        return tuple(sorted({f"m{exchange.memory}" for exchange in self.exchanges if exchange.response is NAK}))

    def __str__(self) -> str:
        """Describe the decision and its quorum in one sentence."""
        who = f"p{self.decided.process} decided {format_trace_value(self.decided.value, 60)}"
        if self.told_by is not None:
            return f"{who} because p{self.told_by}, which had decided, notified it."
        if self.unknown:
            return f"{who}; the trace does not show its quorum: {self.unknown}."
        return f"{who} after {' and '.join(filter(None, (self._describe_operations(), self._describe_messages())))}."

    def _describe_operations(self) -> str:
        if not self.exchanges:
            return ""
        one = self.exchanges[0]
        what = f"{OPERATION_NAMES[one.operation]} of {format_target(one.operation, one.region, one.register)}"
        refused = f", {format_parties(self.refusals)} with a nak," if self.refusals else ""
        memories = format_parties(party for party in self.parties if party[0] == "m")
        return f"{memories} had answered its {what}{refused}".rstrip(",")

    def _describe_messages(self) -> str:
        if not self.messages:
            return ""
        one = self.messages[0].message
        equal = all(message.message == one for message in self.messages)
        what = format_trace_value(one, 60) if equal else f"a {type(one).__name__} of the same phase"
        return f"{format_parties(party for party in self.parties if party[0] == 'p')} had sent it {what}"


@dataclass(frozen=True)
class Trace:
    """A trace, with its events grouped into operations, messages and decisions.

    Args:
        live: True for a run on Ray, whose times are in seconds.
        has_effects: False if the events are only those that the processes logged, without any `TookEffect`.
    """

    events: Sequence[Event]
    live: bool
    has_effects: bool = True

    @cached_property
    def exchanges(self) -> list[Exchange]:
        """All memory operations in the trace."""
        return exchanges_of(self.events)

    @cached_property
    def messages(self) -> list[Message]:
        """All messages in the trace."""
        return messages_of(self.events)

    def sources(self) -> dict[int, int]:
        """Map the position of each delivery, effect and response to that of the event that started its trip.

        A trip whose start is unknown maps to -1, as if it had started before the trace.
        """
        trips = [(message.sent, message.delivered) for message in self.messages]
        for exchange in self.exchanges:
            answered = exchange.issued if exchange.effect is None else exchange.effect
            trips += (exchange.issued, exchange.effect), (answered, exchange.responded)
        # In a live run, a killed process leaves no sends, and the clocks may put a send after its delivery.
        return {end: start if start is not None and start < end else -1 for start, end in trips if end is not None}

    def decision_quorums(self) -> list[DecisionQuorum]:
        """Return every decision with its inferred quorum, in trace order."""
        return [
            self._infer_quorum(position, event)
            for position, event in enumerate(self.events)
            if isinstance(event, Decided)
        ]

    def _infer_quorum(self, position: int, decided: Decided) -> DecisionQuorum:
        if decided.slot:
            return DecisionQuorum(decided, position, tuple(self._acknowledged_writes(position, decided)))
        cause = next(
            (
                (at, event)
                for at in range(position - 1, -1, -1)
                if isinstance(event := self.events[at], Responded | Delivered) and event.process == decided.process
            ),
            None,
        )
        if cause is None:
            return DecisionQuorum(decided, position, unknown="it had received no response and no message")
        at, event = cause
        if not self.live and event.time != decided.time:
            return self._explain_mismatch(
                position, decided, "no response or message arrived at the time of the decision"
            )
        if isinstance(event, Responded):
            return self._by_memories(position, decided, event.number)
        return self._by_messages(position, decided, at)

    def _acknowledged_writes(self, position: int, decided: Decided) -> Iterator[Exchange]:
        """Yield the decider's writes of the decided slot that were acknowledged before the decision."""
        for exchange in self._operations[decided.process].values():
            written = exchange.argument if exchange.operation is WRITE_RANGE else [exchange.argument]
            of_this = any(isinstance(entry, Entry) and entry.index == decided.slot for entry in written)
            if of_this and exchange.response is ACK and (exchange.responded or position) < position:
                yield exchange

    def _by_memories(self, position: int, decided: Decided, number: int) -> DecisionQuorum:
        last = self._operations[decided.process].get(number)
        if last is None:
            return DecisionQuorum(decided, position, unknown="the operation that was answered last is not in the trace")
        alike = self._same_phase_operations(last, position)
        requests = self._last_request(decided.process, position)
        own = self._operations[decided.process].values()
        if any(self._issued_with(requests, exchange) for exchange in own if _same_phase(exchange, last)):
            return DecisionQuorum(decided, position, tuple(alike), tuple(self._replies(requests, position)))
        if max(exchange.depth for exchange in alike) != decided.depth:
            return self._explain_mismatch(
                position, decided, f"it is {decided.depth} delays deep, but the responses before it are not"
            )
        return DecisionQuorum(decided, position, tuple(alike))

    def _by_messages(self, position: int, decided: Decided, at: int) -> DecisionQuorum:
        received = self._received[decided.process]
        last = received[at]
        if self._is_notification(last, decided):
            return DecisionQuorum(decided, position, told_by=last.sender)
        alike = [
            message
            for delivered, message in received.items()
            if delivered < position
            and type(message.message) is type(last.message)
            and _phase_key(message.message) == _phase_key(last.message)
        ]
        requests = self._last_request(decided.process, position)
        issued = [each for each in self._operations[decided.process].values() if self._issued_with(requests, each)]
        exchanges = self._same_phase_operations(issued[-1], position) if issued else []
        return DecisionQuorum(decided, position, tuple(exchanges), tuple(alike))

    def _same_phase_operations(self, last: Exchange, position: int) -> list[Exchange]:
        """Return the operations in the same phase as ``last`` that completed before ``position``, one per memory."""
        alike = [
            exchange
            for exchange in self._operations[last.process].values()
            if exchange.responded is not None and exchange.responded < position and _same_phase(exchange, last)
        ]
        if len({exchange.memory for exchange in alike}) < len(alike):
            alike = [exchange for exchange in alike if exchange.depth == last.depth]
        return alike

    def _replies(self, requests: Sequence[Message], position: int) -> list[Message]:
        """Return the likely replies to a request, given as one message per receiver.

        The replies are the largest group of same-phase messages that the sender received between the request and
        ``position``.
        """
        kinds: dict[str, list[Message]] = defaultdict(list)
        own = {message.delivered for message in requests}  # a broadcast also reaches its sender, which is not a reply
        for delivered, message in self._received[requests[0].sender].items():
            if (requests[0].sent or 0) < delivered < position and delivered not in own:
                kinds[repr(_phase_key(message.message))].append(message)
        return max(kinds.values(), key=len, default=[])

    def _issued_with(self, requests: Sequence[Message], exchange: Exchange) -> bool:
        """Return whether the process issued the operation in the same step in which it sent one of ``requests``."""
        steps = self._steps[exchange.process]
        return any(steps[exchange.issued] == steps[message.sent] for message in requests if message.sent is not None)

    def _explain_mismatch(self, position: int, decided: Decided, unknown: str) -> DecisionQuorum:
        """Explain a decision that the preceding event cannot have caused.

        If the decider had received a notification earlier, that is the cause. Otherwise the quorum is unknown, and
        ``unknown`` gives the reason.
        """
        received = self._received[decided.process].items()
        notifications = (
            message for at, message in received if at < position and self._is_notification(message, decided)
        )
        by = next(notifications, None)
        return (
            DecisionQuorum(decided, position, told_by=by.sender)
            if by
            else DecisionQuorum(decided, position, unknown=unknown)
        )

    def _is_notification(self, last: Message, decided: Decided) -> bool:
        """Return whether ``last`` is a notification of the decision.

        A notification comes from a sender that decided the same value, and sent no message of this type before
        deciding.
        """
        value, sent_types = self._state_at_decision.get(last.sender, (None, frozenset()))
        return (
            last.sender in self._state_at_decision and value == decided.value and type(last.message) not in sent_types
        )

    @cached_property
    def _operations(self) -> dict[int, dict[int, Exchange]]:
        """The operations of each process, keyed by process and then by operation number."""
        found: dict[int, dict[int, Exchange]] = defaultdict(dict)
        for exchange in self.exchanges:
            found[exchange.process][exchange.number] = exchange
        return found

    @cached_property
    def _received(self) -> dict[int, dict[int, Message]]:
        """The messages that each process received, keyed by process and then by the trace position of the delivery."""
        found: dict[int, dict[int, Message]] = defaultdict(dict)
        for message in self.messages:
            if message.delivered is not None:
                found[message.to][message.delivered] = message
        return found

    @cached_property
    def _steps(self) -> dict[int, dict[int, int]]:
        """For each process, a map from the trace position of each operation or send to the start of its step."""
        began: dict[int, int] = defaultdict(lambda: -1)
        found: dict[int, dict[int, int]] = defaultdict(dict)
        for position, event in enumerate(self.events):
            if isinstance(event, Issued | Sent):
                found[event.process][position] = began[event.process]
            elif isinstance(event, Responded | Delivered | LeaderChanged | Resumed):
                began[event.process] = position
        return found

    def _last_request(self, process: int, position: int) -> list[Message]:
        """Return the copies, one per receiver, of the last request message that a process sent before ``position``.

        A request message is one sent to several processes, or sent in a step that also issued memory operations.
        """
        steps = self._steps[process]
        asking = {steps[exchange.issued] for exchange in self._operations[process].values()}
        alike: dict[str, list[Message]] = {}
        for message in self.messages:
            if message.sender == process and message.sent is not None and message.sent < position:
                alike.setdefault(repr(message.message), []).append(message)
        requests = [
            messages
            for messages in alike.values()
            if len({message.to for message in messages}) > 1 or steps[messages[0].sent or 0] in asking
        ]
        return max(requests, key=lambda messages: messages[-1].sent or 0, default=[])

    @cached_property
    def _state_at_decision(self) -> dict[int, tuple[Any, frozenset[type]]]:
        """For each process that decided, its value and the message types that it had sent before deciding."""
        sent_types: dict[int, set[type]] = defaultdict(set)
        found: dict[int, tuple[Any, frozenset[type]]] = {}
        for event in self.events:
            if isinstance(event, Sent):
                sent_types[event.process].add(type(event.message))
            elif isinstance(event, Decided):
                found.setdefault(event.process, (event.value, frozenset(sent_types[event.process])))
        return found


def _same_phase(one: Exchange, other: Exchange) -> bool:
    """Return whether two operations are the same operation in the same phase, possibly on different memories."""
    alike = one.operation, one.region, one.register
    if alike != (other.operation, other.region, other.register) or one.argument != other.argument:
        return False
    return one.operation not in READ_KINDS or one.overwritten == other.overwritten


def _phase_key(message: Any) -> Any:
    """Return a key that is equal for all messages of one phase. It ignores signers, acceptors and list contents."""
    if isinstance(message, Signed):
        return message.role, _phase_key(message.value)
    if isinstance(message, Record):
        fields = (getattr(message, field) for field in message.__struct_fields__ if field != "acceptor")
        return type(message).__name__, *map(_phase_key, fields)
    return "a list" if isinstance(message, tuple | list) else repr(message)


def disagreement(deciding: Sequence[DecisionQuorum]) -> tuple[DecisionQuorum, DecisionQuorum] | None:
    """Return the first two decisions of the same slot that have different values, or None if all agree."""
    return next(
        (
            (first, other)
            for number, other in enumerate(deciding)
            for first in deciding[:number]
            if first.decided.slot == other.decided.slot and repr(first.decided.value) != repr(other.decided.value)
        ),
        None,
    )


def original_decision(decision: DecisionQuorum, deciding: Sequence[DecisionQuorum]) -> DecisionQuorum:
    """Follow the chain of notifications back from a decision, and return the decision that started the chain."""
    seen = {decision.decided.process}
    while decision.told_by is not None and decision.told_by not in seen:
        seen.add(decision.told_by)
        decision = next(other for other in deciding if other.decided.process == decision.told_by)
    return decision
