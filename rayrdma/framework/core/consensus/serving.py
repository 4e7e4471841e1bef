"""The server side of the client protocol: it passes requests to a replica and sends back the responses.

Clients need not register first, and may be local or remote.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from rayrdma.framework.core.consensus.entries import Command, Configure, MemorySet, Open
from rayrdma.framework.core.consensus.expiry import CHECK_TTL, EXPIRE_NOW, check_ttl, expire
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.requests import discard_result
from rayrdma.framework.core.consensus.sessions import (
    AskAgain,
    Forgotten,
    NeverExecuted,
    Opened,
    RequestRefused,
    UnknownSession,
)
from rayrdma.framework.core.consensus.waits import BlockingReads, WaitCall
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.model.process import Process
from rayrdma.model.regions import Record

READ_AGAIN = "read again"
"""The trace note that a replica records if the log moved to other memories during a read, which had to be repeated."""
LOG_TIME = "log time"
"""A built-in read that returns the current log time in nanoseconds."""
FOLLOWER_REPORT = "report of a follower"
"""A built-in read with which a follower reports that it has reproduced the log, or that it has diverged."""
LEADER_READS = LOG_TIME, CHECK_TTL, EXPIRE_NOW, FOLLOWER_REPORT
"""Reads that only a leader serves. They do not reach the state machine."""
READS_PER_TASK_CLEANUP = 256
"""The number of reads after which the server drops its references to finished read tasks."""


# Explicit tags in this module are the names under which the replay files of released versions store these records.
class ReadCall(Record, frozen=True, tag="Look"):
    """A call of a read-only method. It does not enter the log and needs no session.

    Attributes:
        stale: whether the replica may respond from its current state, without checking that the state is up to date.
    """

    method: str
    arguments: bytes
    stale: bool = False


class CommandGroup(Record, frozen=True):
    """Consecutive commands that share one request and one response. The log treats each as if it had arrived alone."""

    numbers: list[int]
    commands: list[Command]


Answer: TypeAlias = Opened | UnknownSession | NeverExecuted | Forgotten | RequestRefused | MemorySet | bytes | None


class GroupAnswers(Record, frozen=True):
    """The answers to a `CommandGroup`, by request number. If any command must be resent, a `Redirect` replaces them."""

    answers: dict[int, Answer]


class ClientRequest(Record, frozen=True, tag="Ask"):
    """A request from a client, with a number that the client chooses and the response repeats."""

    number: int
    request: Open | Command | Configure | ReadCall | WaitCall | CommandGroup


class Response(Record, frozen=True, tag="Told"):
    """The response to the request with this number.

    An ``answer`` of None means that a `WaitCall` timed out without a change, and the client must send it again.
    """

    number: int
    answer: Answer | GroupAnswers


class Redirect(Record, frozen=True, tag="Again"):
    """A response that instructs the client to retry the request with this number.

    Attributes:
        leader: the process that this replica believes to be the leader.
        early: whether the command arrived before its predecessor in the session, and so was not executed.
    """

    number: int
    leader: int
    early: bool = False


class Server:
    """The request handler of one replica.

    Args:
        longest: the milliseconds (delays, in the simulator) after which a `WaitCall` times out and must be resent. 0
            means never, which is only suitable if clients cannot disconnect.
        listens: returns whether a client is still connected and can receive a response.
        has_left: returns whether a client is certain never to receive a response. A paused one has not left.
    """

    def __init__(
        self,
        process: Process,
        replica: Replica,
        longest: float = 0,
        listens: Callable[[int], bool] = lambda client: True,
        has_left: Callable[[int], bool] = lambda client: False,
    ) -> None:
        self._process = process
        self._replica = replica
        self._wait_timeout_ms, self._is_connected, self._has_left = longest, listens, has_left
        self._waits = BlockingReads(process, replica, self._reveal, listens)
        self._reads = 0
        # Whether commands are being held back, to be proposed in one batch with the requests that follow them.
        self._is_batching = False

    async def run(self) -> None:
        """Run the replica and serve requests. Never returns."""
        process = self._process
        with process.nursery() as self._nursery:
            self._nursery.start(self._replica.run())
            self._nursery.start(self._waits.run())
            if self._wait_timeout_ms:
                self._nursery.start(self._waits.time_out_waiters(self._wait_timeout_ms))
            while True:
                client, message = await process.receive(ClientRequest)
                self.handle_request(client, message, process.has_message(ClientRequest))

    def handle_request(self, client: int, message: ClientRequest, more: bool) -> None:
        """Start handling a request.

        Pass ``more=True`` only if another request follows immediately. A command is then held back, so that both are
        decided in one batch.
        """
        request = message.request
        if type(request) is ReadCall or type(request) is WaitCall:
            return self._start_read(client, message.number, request)
        self._is_batching = more
        if type(request) is CommandGroup:
            self._submit_group(client, message.number, request, more)
        else:
            self._replica.submit(request, partial(self._respond, client, message.number), more)  # type: ignore[arg-type]

    def _start_read(self, client: int, number: int, call: ReadCall | WaitCall) -> None:
        replica = self._replica
        if self._is_batching:  # commands were held back for this request, and no other may follow
            replica.propose()
        if type(call) is ReadCall and call.method not in LEADER_READS and replica.read_now():
            return self._execute_read(client, number, call)
        self._nursery.start(self._serve_read(client, number, call))
        self._reads += 1
        if self._reads % READS_PER_TASK_CLEANUP == 0:
            self._nursery.tidy()

    def _submit_group(self, client: int, number: int, group: CommandGroup, more: bool) -> None:
        answers: dict[int, Any] = {}

        def collect(each: int, answer: Any) -> None:
            answers[each] = answer
            if len(answers) == len(group.numbers):
                ordered = {each: answers[each] for each in group.numbers}
                again = next((answer for answer in ordered.values() if type(answer) is AskAgain), None)
                self._respond(client, number, GroupAnswers(ordered) if again is None else again)

        for each, command in zip(group.numbers, group.commands, strict=True):
            self._replica.submit(command, partial(collect, each), True)
        if not more:
            self._replica.propose()

    def _respond(self, client: int, number: int, answer: Any) -> None:
        if type(answer) is AskAgain:
            self._process.send(client, Redirect(number, self._process.leader(), answer.early))
        else:
            self._process.send(client, Response(number, answer))

    def _reveal(self, client: int, number: int, answer: Any) -> None:
        """Respond with something that was read from the state, once that state may be revealed."""
        state = self._replica.state
        if isinstance(answer, AskAgain) or state.is_readable:
            return self._respond(client, number, answer)
        if self._replica.leader is None:
            return self._respond(client, number, AskAgain())
        state.when_visible(lambda is_visible: self._respond(client, number, answer if is_visible else AskAgain()))

    async def _serve_read(self, client: int, number: int, call: ReadCall | WaitCall) -> None:
        process, replica = self._process, self._replica
        memories = replica.state.sessions.memories
        if isinstance(call, WaitCall):  # only the leader serves waits, because followers learn of changes late
            replica.state.sessions.on_wait(call.method, call.arguments, partial(self._is_connected, client))
            confirmed = replica.leader is not None and await replica.read()
        elif call.method == FOLLOWER_REPORT:  # `Replica.read` may be waiting for this very report
            confirmed = replica.leader is not None and await replica.leader.read()
        elif call.stale and replica.state.applied > 0:
            confirmed = True
        else:  # a follower may become the leader during its read
            confirmed = await replica.read() and not replica.is_opening
            confirmed = confirmed and (replica.leader is not None or not replica.state.sessions.has_unconfirmed_replay)
        if not confirmed or not (replica.leader or replica.state.sessions.reads_anywhere(call.method)):
            return process.send(client, Redirect(number, process.leader()))
        if replica.state.sessions.memories != memories:
            process.note(READ_AGAIN, number)
        if isinstance(call, WaitCall):
            return self._waits.add(client, number, call)
        if call.method in LEADER_READS:
            return await self._serve_leader_read(client, number, call)
        self._execute_read(client, number, call)

    def _execute_read(self, client: int, number: int, call: ReadCall) -> None:
        # Under load, the reads of callers that have given up or retried would crowd out those that are still awaited.
        if not self._has_left(client):
            self._reveal(client, number, self._replica.state.sessions.read(call.method, call.arguments))

    async def _serve_leader_read(self, client: int, number: int, read: ReadCall) -> None:
        process, replica = self._process, self._replica
        result: object = 0.0
        if replica.leader is None:
            return process.send(client, Redirect(number, process.leader()))
        if read.method == FOLLOWER_REPORT:
            for audit in replica.state.sessions.receive_report(read.arguments):
                replica.submit(audit, discard_result)
            replica.state.release_visible()
        elif read.method == EXPIRE_NOW:
            result = await expire(replica)
        elif read.method == LOG_TIME:
            result = replica.state.now()
        else:
            result = await check_ttl(replica, *load(read.arguments)[0])
        process.send(client, Response(number, dump(result, "the answer")))
