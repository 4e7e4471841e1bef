"""A leader's queue of client requests, from their arrival until their results are delivered."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from rayrdma.framework.core.consensus.command_parts import split_command
from rayrdma.framework.core.consensus.entries import (
    Audit,
    Command,
    CommandPart,
    Configure,
    Entry,
    Expire,
    LogShape,
    Open,
    Request,
)
from rayrdma.framework.core.consensus.sessions import AskAgain, RequestRefused, replaced
from rayrdma.model.regions import ENCODE
from rayrdma.transports.blobs.bundle import is_bundle
from rayrdma.transports.blobs.records import encode_record

Submission = Open | Command | Configure | Expire | Audit
"""The requests that can be queued. The leader derives the other kinds from them."""
ResultCallback = Callable[[Any], None]
"""A request's callback. It is called once, with the result from `Sessions.apply`, `RequestRefused` or `AskAgain`."""

MAX_QUEUED_REQUESTS = 100_000
"""The maximum length of the queue. It applies backpressure to clients that send faster than the log decides."""
TYPICAL_OUTCOME_BYTES = 33
"""The space that a batch reserves for a request's outcome: enough for a scalar result or the digest of an outbox.

A full batch with larger outcomes no longer fits into its register, and takes a file, which is slower to write and read.
"""


class RequestQueue:
    """The requests that one replica has accepted but not yet applied.

    Args:
        is_alone: returns whether a request must not share a batch.
        has_result: returns whether a command has been executed, and its result is cached.
        substitute: `Sessions.substitute`.
    Attributes:
        waiting: the requests that are ready to be proposed, each with its size in bytes.
        backlog: the commands whose blobs have yet to be distributed, and the later commands of their sessions.
        proposed: the callbacks of the requests in the batch that is in flight, in the batch's order.
        batch_capacity_bytes: the capacity in bytes of a batch with several requests.
    """

    def __init__(
        self,
        shape: LogShape,
        is_alone: Callable[[Request], bool],
        has_result: Callable[[Command], bool] = lambda _: False,
        substitute: Callable[[Command], Command | None] = lambda _: None,
    ) -> None:
        self.waiting: deque[tuple[Request, int]] = deque()
        self.backlog: deque[Command] = deque()
        self._backlog_counts: Counter[int] = Counter()  # by session
        self.proposed: list[ResultCallback] = []
        self.batch_capacity_bytes = (shape.batch_bytes or shape.entry_bytes) - Entry.OVERHEAD_BYTES
        self._max_request_bytes = shape.request_bytes
        self._shape = shape
        self._is_alone, self._has_result, self._substitute = is_alone, has_result, substitute
        self._outcome_bytes = TYPICAL_OUTCOME_BYTES if shape.batch_bytes else 0
        # The callback of each queued request, by the request's `_identity`, which a retry shares.
        self._callbacks: dict[Any, ResultCallback] = {}

    def add(self, request: Submission, answer: ResultCallback) -> None:
        """Queue a request. If the queue is full or the request is too large, call ``answer`` at once instead.

        A retry of a queued request is not queued again: its callback replaces the earlier one. Otherwise retries would
        pile up work for a log that is already slow.
        """
        identity = _identity(request)
        if identity not in self._callbacks:
            if len(self.waiting) + len(self.backlog) >= MAX_QUEUED_REQUESTS:
                return answer(AskAgain())
            if type(request) is Command and (is_bundle(request.arguments) or request.session in self._backlog_counts):
                self.backlog.append(self._shorten(request) if is_bundle(request.arguments) else request)
                self._backlog_counts[request.session] += 1
            elif (size := len(ENCODE(request))) <= self._max_request_bytes:
                self.waiting.append((request, size))
            elif type(request) is Command and size <= self._shape.command_bytes:
                self.waiting.extend(self._split(request))
            else:
                return answer(RequestRefused(self._too_large_message(request, size)))
        self._callbacks[identity] = answer

    def _shorten(self, command: Command) -> Command:
        """Return a command without its large arguments, if it would not be executed."""
        if self._has_result(command):  # a retry that took as long as the original could time out forever
            return replaced(command, command.method, b"")
        return self._substitute(command) or command

    def _split(self, command: Command) -> Iterator[tuple[Request, int]]:
        is_retry = self._has_result(command)  # if so, the last part fetches the cached result
        for part in split_command(command, self._max_request_bytes - CommandPart.OVERHEAD_BYTES):
            if not is_retry or part.index == part.parts - 1:
                yield part, self._max_request_bytes

    def admit(self, first: Command, command: Command) -> bool:
        """Make a command ready to be proposed in place of the backlog's first. Return False if that was rejected."""
        if not self.backlog or self.backlog[0] is not first:
            return False
        self._backlog_counts -= Counter([self.backlog.popleft().session])
        self.waiting.append((command, len(encode_record(command))))
        return True

    def is_queued(self, request: Open | Command | Configure) -> bool:
        """Return whether the request, or an earlier attempt of it, is in the queue."""
        return _identity(request) in self._callbacks

    def _too_large_message(self, request: Request, size: int) -> str:
        if type(request) is Command:
            limit, remedy = self._shape.command_bytes, "a quarter of a snapshot; increase chunks"
        else:
            limit, remedy = self._max_request_bytes, "one slot; increase entry_bytes"
        return f"a request of {size} bytes is too large for this log, whose limit of {limit} bytes is {remedy}"

    def fits_batch(self, request: Request) -> bool:
        """Return whether a request is a command that certainly fits into a batch, without encoding it."""
        return (
            type(request) is Command
            and len(request.arguments) + 4 * len(request.method) + CommandPart.OVERHEAD_BYTES
            <= self.batch_capacity_bytes
        )

    def take_batch(self) -> tuple[Request, ...]:
        """Dequeue and return the next batch: as many requests as fit into a slot."""
        waiting, free_bytes = self.waiting, self.batch_capacity_bytes
        taken: list[Request] = []
        callbacks = self.proposed = []
        while waiting:
            request, size = waiting[0]
            size += self._outcome_bytes
            if self._is_alone(request):
                size = self.batch_capacity_bytes + 1
            if taken and size > free_bytes:
                break
            waiting.popleft()
            taken.append(request)
            # Only the last part of a command produces its result.
            more = type(request) is CommandPart and request.index < request.parts - 1
            callbacks.append(discard_result if more else self._callbacks.pop(_identity(request)))
            free_bytes -= size
        return tuple(taken)

    def put_back(self, requests: Sequence[Request]) -> None:
        """Return the last requests of `take_batch` to the front of the queue, because their batch has ended early."""
        for request in reversed(requests):
            self.waiting.appendleft((request, len(encode_record(request))))
            self._callbacks.setdefault(_identity(request), self.proposed.pop())

    def reject_commands(self, answer: Any) -> None:
        """Pass ``answer`` to the callback of every command that has not been proposed, and drop those commands."""
        kinds = Command, CommandPart  # the parts of a command share an identity
        commands = [*(request for request, _ in self.waiting if type(request) in kinds), *self.backlog]
        identities = dict.fromkeys(map(_identity, commands))
        self.waiting = deque(each for each in self.waiting if type(each[0]) not in kinds)
        self.backlog.clear()
        self._backlog_counts.clear()
        for callback in [self._callbacks.pop(identity) for identity in identities]:
            callback(answer)

    def reject_all(self, answer: Any) -> None:
        """Pass ``answer`` to the callback of every queued or proposed request, and empty the queue."""
        callbacks, self.proposed = [*self.proposed, *self._callbacks.values()], []
        self.waiting.clear()
        self.backlog.clear()
        self._backlog_counts.clear()
        self._callbacks.clear()
        for callback in callbacks:
            callback(answer)


def _identity(request: Request) -> Any:
    if type(request) is Command or type(request) is CommandPart:
        return request.session, request.number
    return request.nonce if type(request) is Open else request


def discard_result(answer: Any) -> None:
    """Discard a result that no client is waiting for."""
