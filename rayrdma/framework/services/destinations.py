"""Finds the log in which a message's receiver lives, and sends outbox commands to a log.

Threads and locks: the dispatcher's threads share these objects without a lock, because single dict operations are
atomic.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Sequence
from typing import Any, NamedTuple, TypeAlias

from ray.exceptions import GetTimeoutError

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.core.consensus.interface import CLASS_VERSION
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack
from rayrdma.framework.core.state_machine.outbox_records import ITSELF, OUTBOX_PREFIX, OutboxCommand, Receiver
from rayrdma.framework.node.errors import ActorStopped, unstored_advice
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.system.steady_clock import monotonic

DELIVERY_CALL_TIMEOUT_S = 5.0
"""The timeout of each request to a log. A route that waits longer also shows up in the actor's status."""
PROBE_VALID_S = 0.1
"""Time for which a log that has responded to a probe is assumed to be available."""
NAMED_BY_HANDLE = "*"
"""The storage path of a receiver without an id whose name comes from a handle. Stored messages contain this value."""
MAX_CACHED_RECEIVERS = 100_000
"""The maximum number of cached destinations. A full cache is cleared."""

Address: TypeAlias = tuple[Receiver, str | None]
"""A receiver and, if it is addressed by name, its sender's namespace."""


class StaleDestination(EnvironmentProblem):
    """A receiver's log has failed a probe. The receiver may have been stopped or restored, which a lookup will show."""


class Destination(NamedTuple):
    """A replicated actor's log, and the suffix of method names that selects the actor if that log is a pool's."""

    log: SessionPool
    method_suffix: str
    address: Receiver = ITSELF  # known for an actor in another log


class Request(NamedTuple):
    """An outbox command for one actor. ``method`` is the actor's method that it calls; empty if it calls none."""

    destination: Destination
    command: OutboxCommand
    method: str = ""


def local_destination(sessions: SessionPool, actor_id: str) -> Destination:
    """Return the destination of an actor in the dispatcher's own log. ``actor_id`` is empty if it is stand-alone."""
    return Destination(sessions, actor_id and f"@{actor_id}")


def send_together(requests: Sequence[Request], has_backlog: bool = False) -> list[Any]:
    """Send requests whose destinations have the same log, and return the result or the exception of each.

    Args:
        has_backlog: whether other routes' requests follow at once. A single request then skips the in-process path,
            because this thread would otherwise retake the replica's lock again and again, ahead of the log's callers.
    """
    log = requests[0].destination.log
    calls = [
        (OUTBOX_PREFIX + method + destination.method_suffix, pack((ENCODE(command),)))
        for destination, command, method in requests
    ]
    try:
        if len(calls) > 1 or has_backlog:
            responses = log.call_together(calls, DELIVERY_CALL_TIMEOUT_S)
        else:
            responses = [log.call(*calls[0], False, DELIVERY_CALL_TIMEOUT_S)]
    except Exception as error:
        return [error] * len(calls)
    return [_outcome(result, response) for response in responses]


def _outcome(function: Callable[..., Any], *args: Any) -> Any:
    try:
        return function(*args)
    except Exception as error:
        return error


class ReceiverCache:
    """The destinations of the receivers outside the dispatcher's own log.

    Args:
        find_receiver: looks up a receiver, given the sender's spec. It returns None if the receiver is gone for good.
    """

    def __init__(self, find_receiver: Callable[[Receiver, ActorSpec], ActorRef | None]) -> None:
        self._find_receiver = find_receiver
        self._known: dict[Address, Destination] = {}
        self._evicted: dict[
            Address, SessionPool
        ] = {}  # the last known log of each receiver that has not been found since
        self._probed_at: dict[SessionPool, float] = {}  # the monotonic time at which each log last responded to a probe

    def get(self, address: Address) -> Destination | None:
        """Return a receiver's cached destination, or None if it needs `look_up`."""
        return self._known.get(address)

    def evict(self, address: Address) -> None:
        """Drop a receiver's destination, because the receiver may have been stopped, moved or restored."""
        if (known := self._known.pop(address, None)) is not None:
            self._evicted[address] = known.log
            self._probed_at.pop(known.log, None)

    def lookup_key(self, address: Address) -> Hashable:
        """Return a key that is equal for lookups that are likely to block together, because one log is down."""
        return self._evicted.get(address, address)

    def probe(self, log: SessionPool) -> None:
        """Check with a read that a log responds, unless it has just done so.

        Raises:
            GetTimeoutError: the log does not respond.
            StaleDestination: the read has failed for any other reason.
        """
        if monotonic() < self._probed_at.get(log, -math.inf) + PROBE_VALID_S:
            return
        try:
            result(log.call(CLASS_VERSION, NO_ARGUMENTS, True, DELIVERY_CALL_TIMEOUT_S))
        except GetTimeoutError:
            raise
        except Exception as error:
            raise StaleDestination(str(error) or type(error).__name__) from None
        self._probed_at[log] = monotonic()

    def look_up(self, address: Address, sender: ActorSpec) -> Destination | Exception:
        """Return a receiver's destination, or the error that is the result of all its messages. This may block.

        Raises:
            EnvironmentProblem: the receiver cannot be found now, but a later attempt may succeed.
        """
        if (known := self.get(address)) is not None:
            return known
        receiver = address[0]
        try:
            ref = self._find_receiver(receiver, sender)
        except ValueError as missing:
            raise EnvironmentProblem(str(missing)) from None
        if ref is None:
            return ActorStopped() if receiver.storage_path else ActorStopped(advice=unstored_advice(receiver.name))
        # A primitive, such as a `Queue`, is a client class whose methods differ from those of the actor behind it.
        # Only a handle can translate them, and a name cannot.
        if not receiver.origin and ref.spec.is_primitive and receiver.storage_path != NAMED_BY_HANDLE:
            return UsageError(f"a {ref.spec.kind} cannot receive messages by name; pass the sender its handle")
        found = Destination(ref.callers, ref.method_suffix, ref.spec.address(ref.name))
        if len(self._known) + len(self._evicted) + len(self._probed_at) > MAX_CACHED_RECEIVERS:
            self._known, self._evicted, self._probed_at = {}, {}, {}
        self._evicted.pop(address, None)
        self._known[address] = found
        return found
