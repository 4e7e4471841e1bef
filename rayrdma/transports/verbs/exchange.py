"""One process's traffic with one memory: work requests to the device, requests to the agent, and error recovery.

Every operation that has to wait is a generator. It yields when it waits for a work completion or for the agent's reply,
and `VerbsExchange.poll` sends it the result. The normal path and every recovery path therefore read from top to bottom.
An operation that needs a single work request skips the generator unless it fails. `lines` explains what each completion
means.

The *agent* is the thread on the memory's host that grants and revokes access, by issuing RDMA remote keys. An
*instance* is one numbered run of a protocol, and has its own keys.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Sequence
from typing import Any

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.connection import PENDING, Pending

from .device import GET, DeviceMemory, Registration
from .handshake import AgentRequest, Connect, HandshakeClient, HandshakeReply, Learn
from .layout import WORD_BYTES
from .lines import DONE, REFUSED, Line, LocalRange, OutcomeUnknown, Port, Requests, Side

_RESEND_INTERVAL_S = 1.0
"""An unanswered request to the agent is resent after this long, in case a broken connection has lost it."""
Steps = Generator[None, Any, Any]


class VerbsExchange:
    """The building blocks of a connection's operations, and the driver that runs their generators.

    Attributes:
        lost: the reason why the connection is permanently lost, or None if it is not known to be lost.
        refused: how many operations the memory's device has rejected.
        reconnected: how many times a queue pair has been reconnected.
        bytes: the registered staging buffer. Outgoing data starts at offset 0, the word that a swap returns is stored
            at offset ``word``, and data that is read is stored at offset ``room``.
    """

    def __init__(
        self, port: Port, endpoint: str, secret: str, sides: Sequence[Side], instance: int, number: int | None = None
    ) -> None:
        self.lost: str | None = None
        self.refused = self.reconnected = 0
        self.port = port
        self._instance, self._known = instance, -1
        self._sides = {side.region.name: side for side in sides}
        self.reading = Line(None)
        self._lines = [self.reading, *(side.line for side in sides)]
        self.word = max((side.layout.header + side.layout.limit for side in sides), default=0)
        self.room = self.word + WORD_BYTES
        self._staging = DeviceMemory(self.room + max((side.reading_room for side in sides), default=0))
        self.bytes = self._staging.bytes
        self._registration = Registration(port.domain, self._staging, 0)
        self._address, self._local_key = self._staging.address, self._registration.local_key
        self._caller = HandshakeClient(endpoint, secret, number)
        self._steps: Steps | None = None
        self._attempt: Callable[[int], Any] | None = None
        self._line: Line | None = None
        self._asked = False
        self.outcome: int | None = None
        self._due = 0.0

    def abandon(self, instance: int) -> None:
        """Switch to another instance. An operation in flight may or may not take effect, and its outcome is ignored."""
        under_way = self._attempt is not None or (self._steps is not None and not self._asked)
        if under_way and self._line is not None:
            self._line.end()
        self._instance = instance
        self._steps, self._attempt, self.outcome, self._asked = None, None, None, False
        self.port.forget(self)
        for side in self._sides.values():
            side.empty()

    # Running the generators

    def begin(self, steps: Steps) -> Any | Pending:
        """Run a generator until it first waits. Return its result if it finishes, and ``PENDING`` otherwise."""
        self._steps, self._asked = steps, False
        return self._resume(None)

    def attempt(self, line: Line, requests: Requests, then: Callable[[int], Any]) -> Pending:
        """Post work requests without a generator, and return ``PENDING``.

        Args:
            then: called with the outcome of the requests. It returns the operation's response, or starts a generator
                with `begin` if more work is needed.
        """
        self._steps, self._asked = None, False
        self._attempt = then
        self._line = line
        self.port.post(self, line.post, requests)
        return PENDING

    def poll(self) -> Any | Pending:
        """Return the response to the operation in flight, or ``PENDING`` if there is none yet."""
        if self._asked:
            return self._poll_agent()
        if self.outcome is None:
            self.port.collect()
        outcome = self.outcome
        if outcome is None:
            return PENDING
        self.outcome = None
        then = self._attempt
        if then is None:
            return self._resume(outcome)
        self._attempt = None
        return then(outcome)

    def _poll_agent(self) -> Any | Pending:
        try:
            reply = self._caller.take()
        except EnvironmentProblem as error:
            self.lost, self._steps, self._asked = str(error), None, False
            return PENDING
        if reply is not None:
            self._asked = False
            return self._resume(reply)
        if time.monotonic() > self._due:
            self._due = time.monotonic() + _RESEND_INTERVAL_S
            self._caller.repeat()
        return PENDING

    def _resume(self, outcome: Any) -> Any | Pending:
        steps = self._steps
        if steps is None:
            return PENDING
        try:
            steps.send(outcome)
        except StopIteration as stop:
            self._steps = None
            return stop.value
        except OutcomeUnknown as unknown:
            self.lost, self._steps = str(unknown), None
        except BaseException:
            self._steps = None
            raise
        return PENDING

    # Requests to the agent

    def ask(self, what: AgentRequest) -> Generator[None, Any, HandshakeReply]:
        """Send a request to the agent and return its reply. The keys in the reply replace the current ones."""
        self._asked = True
        self._due = time.monotonic() + _RESEND_INTERVAL_S
        self._caller.ask(self._instance, what)
        reply: HandshakeReply = yield
        self._known = reply.instance
        for name, keys in reply.keys.items():
            self._sides[name].take(keys)
        for region in reply.retired:
            (self.reading if region is None else self._sides[region].line).broken = True
        return reply

    @property
    def current(self) -> bool:
        """Whether the memory was in this connection's instance when its agent last responded."""
        return self._known == self._instance

    @property
    def agent_replies(self) -> int:
        """How many replies of the agent have arrived."""
        return self._caller.replies

    def connect(self, line: Line) -> Steps:
        """Connect or reconnect a queue pair, which ends any operation in flight on it. This also refreshes the keys."""
        line.broken = True
        if line.pair is None:
            line.take(self.port.queue_pair())
        else:
            line.pair.reset()
            self.reconnected += 1
        pair = line.pair
        assert pair is not None
        reply = yield from self.ask(Connect(line.region, pair.address()))
        if reply.address is None:
            raise OutcomeUnknown(f"the memory has no region {line.region!r}")
        pair.connect(reply.address)
        line.broken = False

    # Work requests to the device

    def hand_over(self, line: Line, requests: Requests) -> None:
        """Post a list of work requests. The caller's next ``yield`` receives the outcome."""
        self._line = line
        self.port.post(self, line.post, requests)

    def ready(self, line: Line, side: Side, right: str) -> Generator[None, Any, int]:
        """Fetch a remote key and connect the queue pair, if necessary. Return the grant, or 0 without permission.

        Args:
            right: the permission that the key is for: "read", "write" or "swap".
        """
        if not getattr(side.keys, right) or not self.current:
            yield from self.ask(Learn())  # another process may have granted us the permission
        if line.broken and getattr(side.keys, right):
            yield from self.connect(line)
        return side.keys.grant(right) if self.current else 0

    def carry_out(
        self,
        line: Line,
        side: Side,
        right: str,
        make: Callable[[int], Requests],
        outcome: int | None = None,
        pinned: bool = False,
    ) -> Generator[None, Any, int | None]:
        """Post work requests until they take effect (`DONE`) or the process has no permission (`REFUSED`).

        Args:
            right: the permission that is needed: "read", "write" or "swap".
            make: builds the list of work requests for a given key.
            outcome: the outcome of an unsuccessful first attempt, if the caller has made one.
            pinned: whether to return None instead of retrying if the grant has changed.

        Raises:
            OutcomeUnknown: the device cannot say whether the requests took effect. The queue pair has been reconnected,
                and nothing is in flight.
        """
        first = grant = side.keys.grant(right)
        while True:
            if outcome is None:
                grant = yield from self.ready(line, side, right)
                if not grant:
                    return REFUSED
                if pinned and first not in (0, grant):
                    return None
                self.hand_over(line, make(getattr(side.keys, right)))
                outcome = yield
            if outcome == DONE:
                return DONE
            line.broken = True
            if outcome == REFUSED:
                self.refused += 1
                yield from self.connect(line)
                if side.keys.grant(right) == grant:
                    return REFUSED
            else:
                yield from self.connect(line)
                raise OutcomeUnknown(self.port.why, grant)
            outcome = None

    def get(self, side: Side, offset: int, length: int, outcome: int | None = None) -> Generator[None, Any, bool]:
        """READ into the staging buffer, and return whether that was permitted. A read is safe to retry.

        Args:
            outcome: the outcome of an unsuccessful first attempt, if the caller has made one.
        """
        local = self.local(self.room, length)
        if outcome is None and side.keys.read and not self.reading.broken:
            self.hand_over(self.reading, side.get(local, offset, side.keys.read))
            outcome = yield
            if outcome == DONE:
                return True
        return (yield from self._read(side, lambda key: side.get(local, offset, key), outcome))

    def get_all(self, side: Side, offsets: Sequence[int], length: int) -> Generator[None, Any, bool]:
        """READ ``length`` bytes from each offset into the staging buffer. Return whether that was permitted."""
        parts = [(self.local(self.room + length * turn, length), offset) for turn, offset in enumerate(offsets)]
        return (yield from self._read(side, lambda key: side.chain(GET, parts, key)))

    def _read(
        self, side: Side, make: Callable[[int], Requests], outcome: int | None = None
    ) -> Generator[None, Any, bool]:
        while True:
            try:
                return (yield from self.carry_out(self.reading, side, "read", make, outcome)) == DONE
            except OutcomeUnknown:
                outcome = None

    def local(self, offset: int, length: int) -> LocalRange:
        """Return a range of the staging buffer as (address, length, local key), for a work request."""
        return self._address + offset, length, self._local_key

    def got(self, length: int) -> bytes:
        """Return the first ``length`` bytes of the most recent read."""
        return self.bytes[self.room : self.room + length]

    def side(self, region: str) -> Side:
        """Return this process's state for a region."""
        return self._sides[region]

    @property
    def queue_pairs(self) -> int:
        """The number of queue pairs that the process has to this memory."""
        return sum(line.pair is not None for line in self._lines)

    def close(self) -> None:
        """Release the queue pairs, the staging buffer and the connection to the agent."""
        self.port.forget(self)
        self._caller.close()
        for line in self._lines:
            line.close()
        self._registration.close()
