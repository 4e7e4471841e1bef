"""A live process takes in all messages that have come before its tasks go on, and none of them is lost by that."""

from __future__ import annotations

from collections import deque
from typing import Any, ClassVar

import msgspec

from rayrdma.laboratory.bench.arena import NoPeers
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Record, Value
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.system.process.live_process import CrashCountdown, LiveProcess, kill_this_process
from rayrdma.transports.links import Envelope


class Go(Record, frozen=True):
    """Ends a race."""


class Said(Record, frozen=True):
    value: int


class Came(NoPeers):
    """Links on which these messages have come."""

    def __init__(self, *messages: Record) -> None:
        self._messages = deque(messages)

    def receive(self) -> Any:
        return Envelope(0, 1, 1, msgspec.Raw(ENCODE(self._messages.popleft()))) if self._messages else None


class Racing(Protocol):
    """Who waits for `Said` at first is fenced by `Go`; so the next one has to hear all that was said after that."""

    name = "racing"
    messages: ClassVar[tuple[type[Record], ...]] = (Go, Said)

    async def propose(self, value: Value) -> None:
        process = self.process

        async def hear(kind: type[Record]) -> Any:
            return await process.receive(kind)

        await process.race(hear(Go), hear(Said))
        together = process.has_message(Said)
        process.decide([(await process.receive(Said))[1].value for _ in range(3)] + [together])


def test_a_task_that_is_fenced_takes_no_message_that_came_later() -> None:
    signer, links = Signer(0), Came(Go(), Said(1), Said(2), Said(3))
    anybody: Any = links
    process = LiveProcess(
        0, 2, {}, [], "", instance=0, epoch_ns=0, protocol=Racing, inbox=anybody, outbox=anybody, omega=anybody,
        fans={}, clockwork=CrashCountdown(None, kill_this_process),
        identity=Identity(signer, Verifier({0: signer.public})), trace=False,
    )  # fmt: skip
    process.begin(None)
    process.step()
    assert process.decision == [1, 2, 3, False], "the race was over before anything else was taken in"
