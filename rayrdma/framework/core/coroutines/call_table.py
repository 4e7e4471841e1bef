"""The replicated record of an actor's suspended calls, and of the results that their callers have yet to fetch."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any

import msgspec

from rayrdma.framework.core.consensus.interface import CALL_ID, KEEP_SECONDS
from rayrdma.framework.core.coroutines.named_calls import NamedCalls
from rayrdma.framework.core.coroutines.protocol import THROUGH_RAY
from rayrdma.framework.core.coroutines.restart_table import RestartTable
from rayrdma.framework.core.serde.calls import pack_exception
from rayrdma.framework.core.serde.values import load_received
from rayrdma.framework.core.state_machine.methods import async_method
from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, Record

MAX_SUSPENDED_CALLS = 10_000
"""The limit on one actor's suspended calls. Ray's default is 1,000. Checking a snapshot runs each of them again."""
MAX_QUEUED_CALLS = 20_000
"""The limit on the calls that wait for one ``max_concurrency``. They do not count towards `MAX_SUSPENDED_CALLS`.

The leader holds callers back from half of it on (see `back_pressure`). The rest is for the calls that are already on
their way, and for those of other actors, whose replies would have to wait too.
"""
RESULT_OVERHEAD_BYTES = 100
"""What a result counts towards `CallTable.result_bytes`, besides its own size."""
MAX_RESPONSE_BYTES = 1 << 20
"""The size from which a response to a poll takes no further results."""
MAX_RECENT_FAILURES = 5
MAX_FAILED_CALLS = 100
"""How many failures are kept with their tracebacks."""
DIRECT, REMOTE, NOBODY, SENDER = range(4)
"""The kinds of caller, which decide when the leader cancels a suspended call.

* `DIRECT`: a blocking call or a ``call_async``. It is cancelled when its caller disconnects or stops polling.
* `REMOTE`: a ``.remote()`` call in a stored log of a release. It is cancelled if nobody polls for it.
* `NOBODY`: a message, or a call with a chosen id. It has no caller.
* `SENDER`: a ``.remote()`` call. As in Ray, it continues if its caller exits, and so also after a restore.
"""
FORGOTTEN = pack_exception(EnvironmentProblem("the call has finished, but the actor no longer keeps its result"))


class CallRecord(Record, frozen=True):
    """A call of an async method.

    Attributes:
        ticket: numbers the actor's calls of async methods, from 1.
        caller: `DIRECT`, `REMOTE`, `NOBODY` or `SENDER`.
        cancelled_because: the reason for the call's cancellation; empty if it has not been cancelled.
        has_called_outside: whether it has made a ``.remote()`` call. If so, it finishes even without its caller.
    """

    ticket: int
    method: str
    arguments: bytes
    caller: int
    cancelled_because: str = ""
    has_called_outside: bool = False


class FailedCall(Record, frozen=True):
    """The failure of a call, a background task or a callback. Most fields are those of ``CallInfo``.

    Attributes:
        text: one line that says what has failed, and how.
    """

    id: str
    text: str
    error: str
    traceback: str
    ended_ns: int
    began_ns: int = 0
    function: str = ""
    name: str = ""


class CallTable(msgspec.Struct, array_like=True):
    """The part of the record that needs no coroutines. Snapshots hold it.

    Attributes:
        limits: Ray's ``max_concurrency`` under the empty name, and that of each concurrency group.
        last_ticket: the ticket of the latest call.
        results: the packed results of the suspended calls that have finished, by ticket, the oldest first.
        result_bytes: the size of those results.
        failed: how many tasks without a caller have failed, or were restarted.
        failures: descriptions of the most recent of those.
        deferred: by ticket, each result that has pending references, with their answers so far, by name. An empty
            result stands for a caller that waits for a call with a chosen id.
        replies: by ticket, the actor that waits for an unfinished call's result, and its name for that call.
        restarts: which background tasks an eviction may restart.
        named: the calls with chosen ids.
        failed_calls: the latest of the ``failed`` ones.
        unfetched: by ticket, the failures that count as ``failed`` unless their callers fetch them soon (N4).
        aborted: the numbers of the unfinished tasks that rayrdma has cancelled. ``Task.cancelling`` cannot tell,
            because it stays above 0 after a failed task group.
    """

    limits: dict[str, int] = {}
    last_ticket: int = 0
    results: dict[int, bytes] = {}
    result_bytes: int = 0
    failed: int = 0
    failures: list[str] = []
    deferred: dict[int, tuple[bytes, dict[str, bytes]]] = {}
    replies: dict[int, tuple[Receiver, str]] = {}
    restarts: RestartTable = msgspec.field(default_factory=RestartTable)
    named: NamedCalls = msgspec.field(default_factory=NamedCalls)
    failed_calls: list[FailedCall] = []
    unfetched: dict[int, FailedCall] = {}
    aborted: dict[int, None] = {}

    def copy(self) -> CallTable:
        """Return a copy that later commands do not change."""
        deferred = {ticket: (result, inputs.copy()) for ticket, (result, inputs) in self.deferred.items()}
        return msgspec.structs.replace(
            self,
            results=self.results.copy(),
            deferred=deferred,
            replies=self.replies.copy(),
            restarts=self.restarts.copy(),
            aborted=self.aborted.copy(),
            named=self.named.copy(),
            unfetched=self.unfetched.copy(),
        )

    def take_ticket(self) -> int:
        """Return a new ticket."""
        self.last_ticket += 1
        return self.last_ticket

    def add_result(self, ticket: int, result: bytes) -> None:
        """Keep a result until `take_result` removes it."""
        self.results[ticket] = result
        self.result_bytes += len(result) + RESULT_OVERHEAD_BYTES

    def take_result(self, ticket: int) -> bytes | None:
        """Remove and return a result, if there is one."""
        if (result := self.results.pop(ticket, None)) is not None:
            self.result_bytes -= len(result) + RESULT_OVERHEAD_BYTES
        return result

    def add_failure(self, failure: FailedCall) -> None:
        """Record a failure that no caller collects. The lists are replaced, because copies share them."""
        self.failed += 1
        self.failures = [*self.failures, failure.text][-MAX_RECENT_FAILURES:]
        self.failed_calls = [*self.failed_calls, failure][-MAX_FAILED_CALLS:]

    def settle_failures(self, collected: Iterable[int], uncollected: Iterable[int]) -> None:
        """Remove some tickets from `unfetched`, and record the failures that no caller has fetched."""
        fetched = {self.unfetched.pop(ticket, None) for ticket in collected}
        missed = dict.fromkeys(self.unfetched.pop(ticket, None) for ticket in uncollected)
        # The callers of one call with a chosen id share its failure.
        self.unfetched = {key: each for key, each in self.unfetched.items() if not (each in fetched or each in missed)}
        for failure in missed:
            if failure is not None and failure not in fetched:
                self.add_failure(failure)

    def respond(self, finished: Iterable[int]) -> tuple[bytes, list[int]]:
        """Return the response to a poll for calls that have finished, and the tickets that it covers."""
        results, size = [], 0
        for ticket in finished:
            results.append((ticket, result := self.results.get(ticket, FORGOTTEN)))
            if (size := size + len(result)) >= MAX_RESPONSE_BYTES:
                break
        return ENCODE(results), [ticket for ticket, _ in results]


class CallOrigin:
    """The origin of a call's task.

    Args:
        semaphores: enforce `CallTable.limits`, by the same names.
        loaded: the unpacked arguments for the first start. A later start unpacks them again.
    Attributes:
        is_queued: whether the call waits for ``max_concurrency``.
    """

    def __init__(
        self, record: CallRecord, value: Any, semaphores: dict[str, asyncio.Semaphore], loaded: Any = None
    ) -> None:
        self.record, self.is_queued = record, False
        self._value, self._semaphores, self._loaded = value, semaphores, loaded

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the origin for a base that is taken from the frames. Stored pickles name this class."""
        return CallOrigin, (self.record, self._value, self._semaphores), {"is_queued": self.is_queued}

    def start(self) -> Coroutine[Any, Any, Any]:
        """Call the method, and return its coroutine."""
        cls: type = type(self._value)
        (args, kwargs), self._loaded = self._loaded or load_received(self.record.arguments, cls), None
        for option in THROUGH_RAY, CALL_ID, KEEP_SECONDS:
            kwargs.pop(option, None)
        if (function := async_method(cls, self.record.method)) is None:
            raise AttributeError(f"{cls.__name__} has no async method {self.record.method!r}")
        method = function.__get__(self._value, cls)
        if (semaphore := self._semaphores.get(concurrency_group(method))) is None:
            return method(*args, **kwargs)  # type: ignore[no-any-return]
        self.is_queued = True
        return _limited(semaphore, self, method, args, kwargs)


def concurrency_group(method: Any) -> str:
    """Return the name of a method's entry in `CallTable.limits`."""
    return getattr(method, "__ray_concurrency_group__", "")


async def _limited(semaphore: asyncio.Semaphore, origin: CallOrigin, method: Any, args: Any, kwargs: Any) -> Any:
    async with semaphore:
        origin.is_queued = False
        return await method(*args, **kwargs)
