from __future__ import annotations

import asyncio
import pickle
import random as process_random
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import numpy
import pytest

from rayrdma.framework.core.consensus.interface import READ_MOMENT, Moment
from rayrdma.framework.core.serde.calls import MethodError, pack, pack_exception, raised_in, unpack
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import now, random
from rayrdma.model.errors import EnvironmentProblem, UsageError

NOON = Moment(1_700_000_000_500_000_000, seed=7)


class TooLittle(Exception):
    def __init__(self, wanted: int, there: int) -> None:  # pickle would call it with the message alone
        super().__init__(f"{wanted} is more than {there}")
        self.there = there


class Account:
    kinds = ("current", "savings")

    def __init__(self) -> None:
        self.balance = 0
        self.seen: dict[str, Any] = {}

    def put(self, amount: int, *, note: str = "") -> int:
        if amount < 0:
            raise ValueError(f"can not put {amount}")
        self.balance += amount
        self.seen[note] = amount
        return self.balance

    def take(self, amount: int) -> None:
        raise TooLittle(amount, self.balance)

    def when(self) -> float:
        return now()

    def draw(self) -> list[int]:
        return [random().randrange(10**9), random().randrange(10**9)]

    def lines(self) -> Any:
        return (note for note in self.seen)

    def keep(self, what: str) -> None:
        self.seen["kept"] = threading.local() if what == "lock" else what

    def clock(self) -> None:
        self.seen["clock"] = time.clock_gettime_ns(time.CLOCK_MONOTONIC)  # the log supplies the other clocks

    def spread(self, words: set[str]) -> None:
        self.seen |= dict.fromkeys(words, 0)

    def leave(self) -> None:
        raise SystemExit

    async def later(self) -> None: ...

    def stream(self) -> Iterator[int]:
        yield 1

    def _secret(self) -> None: ...


def call(machine: ActorMachine, method: str, *args: Any, at: Moment = NOON, **kwargs: Any) -> Any:
    return unpack(machine.call(method, pack(args, kwargs), at))


def test_methods_are_called_by_name_and_answer() -> None:
    machine = ActorMachine(Account())
    assert call(machine, "put", 5, note="first") == 5
    assert call(machine, "put", 2) == 7
    assert machine.value.seen == {"first": 5, "": 2}


def test_an_exception_is_an_answer() -> None:
    machine = ActorMachine(Account())
    with pytest.raises(ValueError, match=r"^can not put -1\nTraceback in the actor.*\n.*, line \d+, in put\n    raise"):
        call(machine, "put", -1)
    with pytest.raises(TypeError, match="missing 1 required positional argument: 'amount'"):
        call(machine, "put")


def test_generated_code_that_belongs_to_no_module_may_raise() -> None:
    class Generated:
        def call(self) -> None:
            exec("raise ValueError(1)", {})

    with pytest.raises(ValueError, match=r"^1\n"):
        call(ActorMachine(Generated()), "call")


def test_an_exception_with_arguments_of_its_own_arrives_as_it_was() -> None:
    with pytest.raises(TooLittle, match=r"^5 is more than 0\n") as error:
        call(ActorMachine(Account()), "take", 5)
    assert error.value.there == 0


def test_an_exception_that_can_not_travel_is_told_by_its_text() -> None:
    class Guarded(Account):
        def take(self, amount: int) -> None:
            error = TooLittle(amount, self.balance)
            error.lock = threading.Lock()  # type: ignore[attr-defined]
            raise error

    with pytest.raises(MethodError, match=r"^TooLittle: 5 is more than 0\nTraceback"):
        call(ActorMachine(Guarded()), "take", 5)


@pytest.mark.parametrize("method", ["__init__", "balance", "kinds", "nothing", "later", "stream", ""])
def test_what_is_no_command_is_told(method: str) -> None:
    with pytest.raises(AttributeError) as error:
        call(ActorMachine(Account()), method)
    assert str(error.value) == (
        f"Account has no method {method!r} that can be replicated; it has "
        "clock, draw, keep, leave, lines, put, spread, take, when "
        "(a method must be neither async nor a generator)"
    )


def test_an_answer_that_can_not_be_sent_is_told() -> None:
    with pytest.raises(UsageError, match=r"^the result cannot be sent to other processes: cannot pickle"):
        call(ActorMachine(Account()), "lines")


class Elsewhere:
    def __reduce__(self) -> Any:
        return import_module, ("elsewhere",)


def test_it_is_said_whether_a_call_was_carried_out_that_needs_a_module_one_side_lacks() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"^the call was not executed, .* No module named 'elsewhere'; "):
        call(ActorMachine(Account()), "put", Elsewhere())
    with pytest.raises(ModuleNotFoundError, match=r"^the call was executed, but .* No module named 'elsewhere'; "):
        unpack(dump(Elsewhere(), "the answer"))


class Newer:
    """As a member of an enum that has it in another version only."""

    def __reduce__(self) -> Any:
        return int, ("two",)


def test_it_is_said_whether_a_call_was_carried_out_whose_classes_have_another_version_on_one_side() -> None:
    with pytest.raises(EnvironmentProblem, match=r"^the call was not executed, .* invalid literal .* 'two'; "):
        call(ActorMachine(Account()), "put", Newer())
    with pytest.raises(EnvironmentProblem, match=r"^the call was executed, but .* invalid literal .* 'two'; "):
        unpack(dump(Newer(), "the answer"))


def test_arguments_that_can_not_be_sent_are_refused() -> None:
    with pytest.raises(UsageError, match=r"^the arguments cannot be sent to other processes: cannot pickle"):
        pack((threading.Lock(),))


def test_a_signal_ends_the_replica() -> None:
    """It must not go on with half a command that the others have as a whole."""
    with pytest.raises(SystemExit):
        call(ActorMachine(Account()), "leave")
    with pytest.raises(MethodError, match="SystemExit"):
        call(ActorMachine(Account(), signalled=lambda: False), "leave")


def test_time_and_random_numbers_come_out_of_the_log() -> None:
    one, other = ActorMachine(Account()), ActorMachine(Account())
    assert call(one, "when") == 1_700_000_000.5
    drawn = [*call(one, "draw"), *call(one, "draw")]
    assert len(set(drawn)) == 4  # also within a batch, whose commands have one moment
    process_random.random()
    assert [*call(other, "draw"), *call(other, "draw")] == drawn
    assert call(one, "draw", at=Moment(0, seed=8)) not in (drawn[:2], drawn[2:])
    other.restore(one.snapshot())
    assert call(other, "draw", at=Moment(1, seed=9)) == call(one, "draw", at=Moment(1, seed=9))


def test_a_class_can_be_tested_by_itself() -> None:
    before, account = time.time(), Account()
    assert before <= account.when() <= time.time()
    random().seed(3)
    drawn = account.draw()
    random().seed(3)
    assert account.draw() == drawn


def test_a_snapshot_brings_the_state_back() -> None:
    one, other = ActorMachine(Account()), ActorMachine(Account())
    call(one, "put", 5)
    assert one.digest() != other.digest()
    call(other, "put", 1)
    other.restore(one.snapshot())
    assert one.digest() == other.digest()
    assert call(other, "put", 1) == 6
    assert one.value.balance == 5


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (
            b"",
            "^the snapshot of Account cannot be loaded: Input data was truncated; use the code that",
        ),
        (pickle.dumps([1]), "^the snapshot holds a list, not a Account; use a snapshot of this actor$"),
        (
            b"\x80\x05cno_such_shop\nCart\n.",
            "^the snapshot of Account cannot be loaded: No module named 'no_such_shop'; use the code that wrote",
        ),
    ],
)
def test_another_snapshot_is_refused(data: bytes, message: str) -> None:
    machine = ActorMachine(Account())
    with pytest.raises(UsageError, match=message):
        machine.restore(data)
    assert call(machine, "put", 1) == 1


def test_a_part_of_an_array_is_sent_without_the_rest() -> None:
    square = numpy.arange(1_000_000).reshape(1000, 1000)
    for part in square[0, :9], square[::200, ::-300], square[:5, 7].T, numpy.asfortranarray(square[:3, :4]):
        machine = ActorMachine(defaultdict(int))
        arguments = pack(({"part": part},))
        machine.call("update", arguments, READ_MOMENT)
        answer = machine.call("copy", pack(), READ_MOMENT)
        assert numpy.array_equal(unpack(answer)["part"], part)
        assert max(map(len, (arguments, answer, machine.snapshot()))) < part.nbytes + 300


SCRIPT = """
import functools, pickle, sys
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.serde.calls import pack
class Tally:
    def __init__(self): self.seen = []
    @functools.cached_property
    def first(self): return self.seen[0]
    @functools.lru_cache(maxsize=7)
    def add(self, what): self.seen.append(what); return what
class Vote:
    def __init__(self, name): self.name = name
machine = ActorMachine(Tally())
answer = machine.call("add", pack((Vote("yes"),)), Moment(0, 0))
sys.stdout.buffer.write(pickle.dumps((answer, machine.snapshot(), machine.digest())))
"""


def test_an_exception_in_a_result_is_recognized_by_its_type() -> None:
    assert raised_in(pack_exception(MemoryError()), MemoryError)
    assert raised_in(pack_exception(MemoryError("x" * 1_000), 100), MemoryError), "also if only its text was kept"
    assert not raised_in(pack_exception(ValueError("MemoryError")), MemoryError)
    assert not raised_in(pack_exception(type("MemoryError", (Exception,), {})()), MemoryError)
    assert not raised_in(pack(("Raised", "MemoryError")), MemoryError)


def test_classes_of_a_script_travel() -> None:
    """What is in __main__ there is nowhere here."""
    out = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, check=True).stdout
    answer, snapshot, digest = pickle.loads(out)
    assert unpack(answer).name == "yes"
    machine = ActorMachine(pickle.loads(snapshot))
    assert machine.digest() == digest
    assert call(machine, "add", 5) == 5
    assert machine.value.first.name == "yes"
    assert machine.value.add.cache_parameters()["maxsize"] == 7


class Odd:
    """Does what few methods do."""

    def cancel(self) -> None:
        raise asyncio.CancelledError("not now")

    def first(self) -> str:
        self.first = self.second  # type: ignore[method-assign]
        return "first"

    def second(self) -> str:
        return "second"


def test_an_exception_that_is_no_error_is_an_answer_too() -> None:
    with pytest.raises(MethodError, match=r"^CancelledError: not now\nTraceback"):
        call(ActorMachine(Odd()), "cancel")


def test_a_method_is_that_of_the_class_whatever_the_object_puts_in_its_place() -> None:
    """Else a replica that began with a snapshot would call another one than those that were there before."""
    older = ActorMachine(Odd())
    newer = ActorMachine(Odd())
    assert call(older, "first") == "first"
    newer.restore(older.snapshot())
    assert call(older, "first") == call(newer, "first") == "first"
