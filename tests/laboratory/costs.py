"""Counts a trace in the plainest way, to compare the engines' own counts with."""

from collections import Counter

import msgspec

from rayrdma import Costs
from rayrdma.events import Decided, Issued, Sent


def count_by_hand(observation, until_decision=False):
    """Signatures are not in a trace, so they count as 0."""
    messages, sizes, operations, pairs = Counter(), Counter(), Counter(), set()
    for event in observation.trace:
        if until_decision and isinstance(event, Decided):
            break
        if isinstance(event, Sent) and event.process not in observation.byzantine:
            messages[event.process] += 1
            sizes[event.process] += len(msgspec.msgpack.encode(event.message))
        if isinstance(event, Issued) and event.process not in observation.byzantine:
            operations[event.process] += 1
            if observation.graph is None or event.memory != event.process:
                pairs.add((event.process, event.memory))
    counts = messages, sizes, operations, Counter(), Counter(process for process, _ in pairs)
    return Costs(*(each.total() for each in counts), *(max(each.values(), default=0) for each in counts))


def unsigned(costs):
    return msgspec.structs.replace(costs, signatures=0, max_signatures=0)


def size(message):
    return len(msgspec.msgpack.encode(message))
