"""The part of an outbox that holds an actor's ``.remote()`` calls until they are settled.

Rules:
    O1  A call starts only when the command that *releases* it is committed and stored. A call to a replicated actor
        travels as a message. One to Ray is started by the leader's *launcher*, unless the actor has diverged.
    O2  A result reaches the references, and the coroutines that await them, through one `SETTLE` command. The first
        answer counts.
    O3  The calls to one actor are released in order. Only the replica that has first executed the releasing command
        starts a call that must not be repeated. For any later leader, its outcome is unknown, and that leader settles
        it before it starts another call to the same actor.
    O4  A blocking wait is an effect. It starts its actor's released calls, so a command that releases one for Ray ends
        its batch: the calls of earlier commands are then always committed.
    O5  Creating or looking up a Ray actor is an effect too.
    O6  A Ray actor is never created again. In another cluster, its handle finds it by its name, or not at all.
    O7  ``rayrdma.send`` keeps its behaviour, and shares the outbox and the launcher.
    O8  Only a method that blocks on Ray talks to Ray's head under the replica's lock. Otherwise a call that needs the
        head waits aside, and delays only the calls that take its result or go to the same actor.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.inputs import with_inputs
from rayrdma.framework.core.state_machine.outbox_records import (
    WITHDRAW,
    CallChange,
    LostWaiter,
    Message,
    OutsideCall,
    Receiver,
    Settlement,
    Withdrawal,
)


class CallNews(NamedTuple):
    """A change of a call that concerns the launcher. ``is_release`` says that the call may start in Ray now."""

    name: str
    is_release: bool = False


class StoredCalls(msgspec.Struct, array_like=True):
    """The stored form of `OutsideCalls`. What many calls share is stored once.

    Attributes:
        calls: each call without its callee and inputs, after its index into ``callees``.
        inputs: by the name of a call, its inputs as indexes into ``answers``. Release 0.3.0 has left them in the call.
    """

    callees: list[bytes] = []
    calls: list[tuple[int, OutsideCall]] = []
    created_actors: int = 0
    answers: list[bytes] = []
    inputs: dict[str, dict[str, int]] = {}


class OutsideCalls:
    """The unsettled calls of one actor.

    Attributes:
        pending: the calls by name, in the order in which they were made.
        news: the changes that the state machine has yet to pass on.
        created_actors: how many Ray actors the actor's methods have created.
    """

    def __init__(self, stored: StoredCalls) -> None:
        self.pending: dict[str, OutsideCall] = {}
        self.news: list[CallNews] = []
        self.created_actors = stored.created_actors
        self._held: dict[Hashable, deque[OutsideCall]] = {}  # by `_queue_key`
        self._dependents: dict[str, list[OutsideCall]] = {}  # by the name of a missing input
        for index, call in stored.calls:
            call.callee = stored.callees[index]
            call.inputs |= {name: stored.answers[each] for name, each in stored.inputs.get(call.name, {}).items()}
            self._add(call)

    def stored(self) -> StoredCalls:
        """Return the form for a snapshot."""
        callees: dict[bytes, int] = {}
        answers: dict[bytes, int] = {}
        calls = []
        inputs = {}
        for call in self.pending.values():
            calls.append((callees.setdefault(call.callee, len(callees)), replace(call, callee=b"", inputs={})))
            if call.inputs:
                inputs[call.name] = {name: answers.setdefault(each, len(answers)) for name, each in call.inputs.items()}
        return StoredCalls([*callees], calls, self.created_actors, [*answers], inputs)

    def completed(self, message: Message) -> Message:
        """Return a due message with the inputs of its call. That copies them, so it waits until the delivery."""
        call = self.pending.get(message.call)
        if call is None or not call.inputs:
            return message
        return replace(message, arguments=with_inputs(message.arguments, call.inputs))

    def apply(self, change: CallChange) -> list[tuple[Receiver, Message]]:
        """Apply what a method has done, and return the messages that have become due."""
        if isinstance(change, OutsideCall):
            self._add(change)
            if change.is_cancelled:
                self.news.append(CallNews(change.name))
            return self._release([change])
        call = self.pending.get(change.name)
        if call is None:
            return []
        if isinstance(change, LostWaiter):
            call.has_lost_waiter = True
            self.news.append(CallNews(call.name))
            return []
        return self._settle(call, change.answer) if isinstance(change, Settlement) else self._cancel(call, change)

    def record_response(self, name: str, answer: bytes, holder: Receiver | None = None) -> None:
        """Record a replicated actor's result, or that the call is suspended in ``holder``."""
        call = self.pending.get(name)
        if call is not None and not call.answer:  # a reply may overtake the receipt that announces it
            call.answer = answer
            call.holder = holder
            self.news.append(CallNews(name))

    def _add(self, call: OutsideCall) -> None:
        self.pending[call.name] = call
        for name in _missing_inputs(call):
            self._dependents.setdefault(name, []).append(call)
        if call.is_held and not call.is_cancelled:
            self._held.setdefault(_queue_key(call), deque()).append(call)

    def _settle(self, call: OutsideCall, answer: bytes) -> list[tuple[Receiver, Message]]:
        del self.pending[call.name]
        dependents = self._dependents.pop(call.name, [])
        for dependent in dependents:
            dependent.inputs[call.name] = answer
        return self._release(dependents)

    def _cancel(self, call: OutsideCall, withdrawal: Withdrawal) -> list[tuple[Receiver, Message]]:
        call.is_cancelled = True
        call.is_forced = withdrawal.is_forced
        self.news.append(CallNews(call.name))
        if call.is_held or call.receiver.plain:
            return self._release([call])  # later calls may have waited behind it
        # A release has sent only the name, and its replay must put the same message into the outbox.
        arguments = (call.name, True) if withdrawal.is_recursive else (call.name,)
        return [(call.receiver, Message(WITHDRAW, pack(arguments)))]

    def _release(self, affected: list[OutsideCall]) -> list[tuple[Receiver, Message]]:
        """Release what can start in the queues of some calls, and return the messages among that."""
        messages = []
        for each in affected:  # the loop appends to the list
            for call in self._take_startable(_queue_key(each)):
                call.is_held = False
                if call.receiver.plain:
                    self.news.append(CallNews(call.name, is_release=True))
                    affected += self._dependents.get(call.name, ())
                else:
                    messages.append((call.receiver, Message(call.method, call.arguments, call=call.name)))
                    call.arguments = b""
        return messages

    def _take_startable(self, key: Hashable) -> Iterator[OutsideCall]:
        queue = self._held.get(key)
        while queue and (queue[0].is_cancelled or self._can_start(queue[0])):
            call = queue.popleft()
            if not call.is_cancelled:
                yield call
        if not queue:
            self._held.pop(key, None)

    def _can_start(self, call: OutsideCall) -> bool:
        """Return whether a call has its inputs, apart from those for which Ray itself can wait."""
        sources = map(self.pending.get, _missing_inputs(call))
        return all(
            each is None or (call.has_object_refs and each.has_object_refs and not each.is_held) for each in sources
        )


def _missing_inputs(call: OutsideCall) -> Iterator[str]:
    return (name for name, answer in call.inputs.items() if not answer)


def _queue_key(call: OutsideCall) -> Hashable:
    """Return a key that is equal for calls that must start in order. Tasks have no order."""
    return call.name if call.receiver.plain and not call.receiver.origin else call.receiver
