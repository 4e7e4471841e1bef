"""A protocol other than consensus: a shared register over messages (Attiya, Bar-Noy and Dolev, JACM'95).

    rayrdma explore examples/register.py:SharedRegister --budget 2000
    rayrdma explore examples/register.py:SharedRegister,writes_back=false

A minority of the processes may crash. A reader writes back the value it found before it returns that value. The second
command turns the write-back off, and finds a schedule in which a later read returns an older value.
"""

from rayrdma import Observation, Process, Protocol, Record, Value, Violation, majority
from rayrdma.events import Noted
from rayrdma.laboratory.checks.history import History
from rayrdma.laboratory.checks.linearizability import check_linearizability
from rayrdma.laboratory.checks.specifications import Register


class Ask(Record, frozen=True):
    """A request to adopt `value` if `stamp` is higher than the receiver's, and to reply with the newest value.

    A stamp is a pair of a counter and the writer's id. `number` matches replies to the request.
    """

    number: int
    stamp: tuple[int, int]
    value: Value


class Have(Record, frozen=True):
    """The reply to an `Ask`: the newest value that the sender knows, with its stamp."""

    number: int
    stamp: tuple[int, int]
    value: Value


def linearizable(observation: Observation) -> Violation | None:
    """Check that the operations that the processes noted are linearizable on a single register."""
    history = History(Register())
    for event in observation.trace or ():
        if isinstance(event, Noted) and event.what == "returns":
            history.ok(f"p{event.process}", event.value, at=event)
        elif isinstance(event, Noted):
            history.invoke(f"p{event.process}", "x", event.what, event.value, at=event)
    verdict = check_linearizability(history)
    return None if verdict.linearizable else verdict.counterexamples[0].as_violation("linearizable")


class SharedRegister(Protocol):
    """A process that writes once, reads three times, and keeps serving the requests of the others."""

    name = "shared-register"
    messages = (Ask, Have)
    needs_memories = elects = decides = False
    goes_on = True
    checks = (linearizable,)
    writes_back = True

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.newest: tuple[tuple[int, int], Value] = ((0, 0), None)
        self.asked = 0

    async def propose(self, value: Value) -> None:
        with self.process.nursery() as nursery:
            nursery.start(self.help())
            await self.write(value)
            for _ in range(3):
                await self.read()
            self.settled = True
            await self.process.event()

    async def help(self) -> None:
        while True:
            sender, ask = await self.process.receive(Ask)
            self.newest = max(self.newest, (ask.stamp, ask.value), key=lambda known: known[0])
            self.process.send(sender, Have(ask.number, *self.newest))

    async def read(self) -> None:
        self.process.note("read", None)
        newest = await self.ask((0, 0), None)
        if self.writes_back:
            await self.ask(*newest)
        self.process.note("returns", newest[1])

    async def write(self, value: Value) -> None:
        self.process.note("write", value)
        (count, _), _ = await self.ask((0, 0), None)
        await self.ask((count + 1, self.process.id), value)
        self.process.note("returns", None)

    async def ask(self, stamp: tuple[int, int], value: Value) -> tuple[tuple[int, int], Value]:
        """Offer a value to all processes, and return the newest stamp and value among a majority's replies."""
        self.asked += 1
        self.process.broadcast(Ask(self.asked, stamp, value))
        answers: list[Have] = []
        while len(answers) < majority(self.process.n):
            _, answer = await self.process.receive(Have, quorum=majority(self.process.n))
            answers += [answer] * (answer.number == self.asked)
        newest = max(answers, key=lambda have: have.stamp)
        return newest.stamp, newest.value
