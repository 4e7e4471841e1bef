"""Base classes for Byzantine behaviours: code that a process runs instead of its protocol (P19, section 3).

A behaviour receives the same `Process` object that the protocol would. It can send any message to any process, and
write any value wherever it has permission. It cannot forge a signature or act as another process. To corrupt an
otherwise honest execution, a behaviour runs the protocol on a `Facade` and tampers with its messages and writes.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, ClassVar

from rayrdma.model.operations import COMPARE_AND_SWAP, READ, WRITE, WRITE_RANGE, Operation
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Value
from rayrdma.model.signatures import Signatures
from rayrdma.model.source_location import restore_module
from rayrdma.model.tasks import Completion
from rayrdma.model.waits import Change, Sleep, Watch

from .misfit import can_misfit, raise_if_failed, raise_if_misfit


class CollusionPlan:
    """The shared state and randomness through which Byzantine processes collude without exchanging messages.

    Attributes:
        members: the ids of the run's Byzantine processes.
        kept: messages and register values saved from this instance and earlier ones. In the simulator, all members
            share this list.
    """

    MAX_KEPT = 1000

    def __init__(self, members: Iterable[int], seed: str) -> None:
        self.members = tuple(members)
        self.kept: list[Any] = []
        self._seed = seed
        self._halves: dict[tuple[int, str], frozenset[int]] = {}

    def draw(self, what: str) -> random.Random:
        """Return a new random generator, seeded by the label ``what``. All members get the same sequence."""
        return random.Random(f"{self._seed}/{what}")

    def half(self, n: int, what: str = "half") -> frozenset[int]:
        """Return a random half (rounded down) of ``range(n)``. All members get the same half for the label ``what``."""
        if (n, what) not in self._halves:
            self._halves[n, what] = frozenset(self.draw(f"{what}/{n}").sample(range(n), n // 2))
        return self._halves[n, what]

    def keep(self, message: Any) -> None:
        """Save a message or a register value for later reuse, unless `MAX_KEPT` items are already saved."""
        if len(self.kept) < self.MAX_KEPT:
            self.kept.append(message)


class Behaviour(ABC):
    """The base class for what one Byzantine process does in one protocol instance.

    A subclass can be used directly, without registering it in the library.

    Attributes:
        name: the behaviour's name on the command line.
        attacks: the protocols that the behaviour is written for. If empty, it applies to any protocol.
        leads: True if only the first leader can mount the attack. False if being the first leader gives no advantage.
            None if any process can mount it, but the first leader can do more harm.
    """

    name: ClassVar[str]
    attacks: ClassVar[tuple[type[Protocol], ...]] = ()
    leads: ClassVar[bool | None] = None

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        restore_module(cls)

    def __init__(self, process: Process, protocol: type[Protocol], plan: CollusionPlan) -> None:
        self.process = process
        self.protocol = protocol
        self.plan = plan
        self.rng = process.rng
        self.facades: list[Facade] = []
        if can_misfit(type(self), protocol):
            process._on_error = partial(raise_if_misfit, self.name, protocol.name)  # type: ignore[method-assign]
        elif not type(self).__module__.startswith("rayrdma."):
            process._on_error = partial(raise_if_failed, self.name)  # type: ignore[method-assign]

    @abstractmethod
    async def run(self, value: Value) -> None:
        """Run the behaviour. ``value`` is the input that this process was supposed to propose."""

    def act(self, facade: Facade, value: Value) -> None:
        """Start an honest execution of the protocol on ``facade``, proposing ``value``."""
        self.facades.append(facade)
        facade.start(self.protocol(facade).propose(value))

    async def go_on(self, seen: Callable[[int, Record], object] = lambda sender, message: None) -> None:
        """Receive messages forever. Pass each to the callback ``seen``, and to every facade that `hears` its sender."""
        if not self.protocol.messages:
            await self.process.event()
        while True:
            sender, message = await self.process.receive(*self.protocol.messages)
            depth = self.process.current.depth
            seen(sender, message)
            for facade in self.facades:
                if facade.hears(sender):
                    facade._deliver(sender, message, depth)


class Facade(Process):
    """A wrapper around a Byzantine process, on which an honest execution of the protocol can run.

    Override `outgoing`, `writes` and `hears` to tamper with that execution. Its decisions are not reported.
    """

    def __init__(self, process: Process) -> None:
        super().__init__(process.id, process.n, process.regions, len(process.memories), process._seed, process.graph)
        self.steps_locally = process.steps_locally
        self.real = process
        self.ready = process.ready

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        """Yield the (receiver, message) pairs to send in place of this message. By default, send it unchanged."""
        yield to, message

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        """Return a 1-tuple with the value to store in place of ``value``, or an empty tuple to drop it.

        It is called for each value that the execution stores: by a write, in a range, or as the new value of a swap.
        A write whose values are all dropped gets no response. A swap whose value is dropped only reads the register.
        """
        return (value,)

    def hears(self, sender: int) -> bool:
        """Return whether messages from ``sender`` are delivered to the execution."""
        return True

    def _post(self, operation: Operation) -> Operation:
        """Pass the values that an operation stores through `writes`, and issue what remains of the operation."""
        if operation.kind is WRITE_RANGE:
            return self._post_range(operation)
        if operation.kind is WRITE:
            instead = self.writes(operation.memory, operation.region, operation.register, operation.argument)
            if not instead:
                return operation  # it is never issued, so it never completes
            operation.argument = instead[0]
        elif operation.kind is COMPARE_AND_SWAP:
            expected, new = operation.argument
            if instead := self.writes(operation.memory, operation.region, operation.register, new):
                operation.argument = expected, instead[0]
            else:
                # Protocols that swap often wait for every memory, so without a response the attack would end here.
                operation.kind, operation.argument = READ, None
        return self._forward(operation)

    def _post_range(self, operation: Operation) -> Operation:
        """Issue one range write for each run of values that `writes` keeps, and return the last of them.

        A memory serves a process's operations in order, so the last response stands for the whole range.
        """
        memory, region = operation.memory, operation.region
        runs: dict[int, list[Any]] = {}  # the values to write, by their first register
        first = operation.register
        for register, value in enumerate(operation.argument, operation.register):
            if instead := self.writes(memory, region, register, value):
                runs.setdefault(first, []).append(instead[0])
            else:
                first = register + 1
        last = operation  # if every value is dropped, this is never issued, like a dropped write
        for first, values in runs.items():
            last = self._forward(Operation(self, WRITE_RANGE, memory, region, first, tuple(values), operation.task))
        return last

    def _forward(self, operation: Operation) -> Operation:
        operation.process = self.real
        return self.real._post(operation)

    def _send(self, to: int, message: Record, depth: int) -> None:
        real = self.real
        for receiver, instead in self.outgoing(to, message):
            if real.boundary is None:  # it is another facade
                real._send(receiver, instead, depth)
            else:
                receiver = real._party(receiver, "process", real.n)
                if (arrived := real.boundary.message(real.id, instead)) is not None:
                    real._send(receiver, arrived, depth)

    def decide(self, value: Value, slot: int = 0, depth: int | None = None) -> None:
        self.decided, self.decision, self.slot = True, value, slot
        self.decision_depth = self.current.depth if depth is None else depth

    def leader(self) -> int:
        return self.real.leader()

    def elected(self) -> Completion[None]:
        return self.real.elected()

    def deposed(self, leader: int) -> Completion[None]:
        return self.real.deposed(leader)

    def release(self, memory: int) -> None:
        """Do nothing: a Byzantine process cannot stop a memory."""

    def memory_answers(self, memory: int) -> bool:
        return self.real.memory_answers(memory)

    def processes_alive(self) -> int:
        return self.real.processes_alive()

    def _has_time(self) -> bool:
        return self.real._has_time()

    def _clock(self) -> float:
        return self.real._clock()

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self.real._start_timer(sleep, duration)

    def _await_change(self, watch: Watch, change: Change) -> None:
        self.real._await_change(watch, change)

    def note(self, what: str, value: Any) -> None:
        """Discard the note: the checks ignore what a Byzantine process records."""

    def refuse(self, liar: int, why: str) -> None:
        """Do nothing: the checks ignore which processes a Byzantine process rejects."""

    def _on_error(self, error: BaseException) -> None:
        self.real._on_error(error)

    def _make_signatures(self) -> Signatures:
        return self.real.signatures

    def _issue(self, operation: Operation) -> None:
        raise AssertionError("a facade must issue operations through the real process")

    def _on_decide(self) -> None:
        raise AssertionError("a facade must not report a decision")
