from __future__ import annotations

import asyncio
import pickle
import random as process_random
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from copy import deepcopy
from functools import cached_property
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar

import numpy
import pytest
from hypothesis import given

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.consensus.interface import READ_MOMENT, REFUSE, Call, Moment
from rayrdma.replication.serde.calls import MethodError, pack, pack_exception, raised_in, unpack
from rayrdma.replication.serde.values import dump, load
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.context import now, random
from rayrdma.replication.state_machine.divergence import explain_divergence, retrace
from tests.replication.states import STATES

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
        self.seen["kept"] = threading.Lock() if what == "lock" else what

    def clock(self) -> None:
        self.seen["clock"] = time.perf_counter_ns()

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
    with pytest.raises(ValueError, match=r"^can not put -1\nA replica raised it at .*, line \d+, in put: raise"):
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

    with pytest.raises(MethodError, match=r"^TooLittle: 5 is more than 0$"):
        call(ActorMachine(Guarded()), "take", 5)


@pytest.mark.parametrize("method", ["_secret", "__init__", "balance", "kinds", "nothing", "later", "stream", ""])
def test_what_is_no_command_is_told(method: str) -> None:
    with pytest.raises(AttributeError) as error:
        call(ActorMachine(Account()), method)
    assert str(error.value) == (
        f"Account has no method {method!r} that can be replicated; it has "
        "clock, draw, keep, leave, lines, put, spread, take, when "
        "(a method must be public, and neither async nor a generator)"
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


@pytest.mark.parametrize(("method", "source"), [("when", "now()"), ("draw", "random()")])
def test_a_read_has_no_time(method: str, source: str) -> None:
    with pytest.raises(UsageError) as error:
        call(ActorMachine(Account()), method, at=READ_MOMENT)
    assert str(error.value) == (f"a read-only method cannot call {source}; remove @rayrdma.read from the method")


class Shelf:
    def __init__(self, kept: Any) -> None:
        self.kept = kept
        self.made: list[Any] | None = None
        self.counts: dict[str, int] = defaultdict(int)

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"made": None}

    @cached_property
    def text(self) -> str:
        return repr(self.kept)

    def look(self) -> Any:
        self.made = [self.text, deepcopy(self.kept), *(self.kept if isinstance(self.kept, Iterable) else ())]
        return self.kept

    def count(self, name: str) -> int:
        return self.counts[name]


@given(STATES)
def test_a_read_that_changes_nothing_is_never_refused(state: Any) -> None:
    machine = ActorMachine(Shelf(state))
    assert machine.try_read("look", pack()) == b""
    call(machine, "look", at=READ_MOMENT)
    assert machine.try_read("look", pack()) == b""
    assert machine.digest() == ActorMachine(Shelf(state)).digest(), "what it has cached does not count"


class Prices:
    def __init__(self) -> None:
        self.price = 1
        self.told: list[int] = []

    @cached_property
    def _double(self) -> int:
        return 2 * self.price

    def look(self) -> int:
        return self._double

    def raise_price(self) -> list[int]:
        self.price += 1
        self.told.append(self._double)
        return self.told


def test_what_a_read_has_cached_is_not_there_for_a_method_that_writes() -> None:
    """Only one replica has carried out the read."""
    reader, other = ActorMachine(Prices()), ActorMachine(Prices())
    assert call(reader, "look", at=READ_MOMENT) == 2
    other.restore(reader.snapshot())
    assert call(reader, "look", at=READ_MOMENT) == 2
    for told in [4], [4, 4]:  # what a method that writes has cached is the same everywhere, and stays
        assert call(reader, "raise_price") == call(other, "raise_price") == told
        assert call(reader, "look", at=READ_MOMENT) == 4


def test_a_read_that_changes_the_object_is_refused() -> None:
    machine = ActorMachine(Shelf(1))
    with pytest.raises(
        UsageError, match=r"^Shelf.count is read-only but changes Shelf.counts; remove @rayrdma.read from it$"
    ):
        call(machine, REFUSE, *load(machine.try_read("count", pack(("a",))))[0], at=READ_MOMENT)
    assert not machine.value.counts
    machine.value.counts["a"] = 3
    assert machine.try_read("count", pack(("a",))) == b""
    machine.value.kept = threading.Lock()
    assert machine.try_read("count", pack(("a",))) == b"", "the next one who writes hears of that"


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
            b"\x80\x05cshop\nCart\n.",
            "^the snapshot of Account cannot be loaded: No module named 'shop'; use the code that wrote",
        ),
    ],
)
def test_another_snapshot_is_refused(data: bytes, message: str) -> None:
    machine = ActorMachine(Account())
    with pytest.raises(UsageError, match=message):
        machine.restore(data)
    assert call(machine, "put", 1) == 1


class Holder:
    def __init__(self, part: Any) -> None:
        self.name = "x"
        self.jobs = {"a": [1, part]}


class Back:
    def __init__(self) -> None:
        self.children = [Child(self)]
        self.guard = threading.Lock()


class Child:
    def __init__(self, parent: Back) -> None:
        self.parent = parent


class Slot:
    __slots__ = ("lock",)

    def __init__(self) -> None:
        self.lock = threading.Lock()


class Forgetful:
    def __init__(self) -> None:
        self.key = 1

    def __setstate__(self, state: Any) -> None:
        self.key = 2


def chain(length: int) -> Any:
    state: Any = None
    for _ in range(length):
        state = [state]
    return state


HOW = "; create it in the method that uses it, or exclude it from the state with __getstate__"


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (
            lambda: Holder(threading.Lock()),
            "Holder.jobs['a'][1] cannot be copied to other replicas: cannot pickle '_t",
        ),
        (
            lambda: Holder(x for x in "ab"),
            "Holder.jobs['a'][1] cannot be copied to other replicas: cannot pickle 'gen",
        ),
        (Back, "Back.guard cannot be copied to other replicas: cannot pickle '_thread.lock' object" + HOW),
        (Slot, "Slot.lock cannot be copied to other replicas: cannot pickle '_thread.lock' object" + HOW),
        (
            lambda: Holder(Forgetful()),
            "Holder.jobs['a'][1] cannot be copied to other replicas: the copy differs" + HOW,
        ),
        (lambda: Holder(chain(10_000)), "Holder cannot be copied to other replicas: "),
    ],
)
def test_what_can_not_be_copied_is_refused_by_its_name(make: Any, message: str) -> None:
    with pytest.raises(UsageError) as error:
        ActorMachine(make())
    assert str(error.value).startswith(message)
    assert "\n" not in str(error.value)


@pytest.mark.parametrize("mode", ["r", "w"])
def test_an_open_file_is_refused(tmp_path: Path, mode: str) -> None:
    (tmp_path / "log").touch()
    with (tmp_path / "log").open(mode) as file, pytest.raises(UsageError, match=r"^Holder.jobs\['a'\]\[1\] cannot be"):
        ActorMachine(Holder(file))


def test_what_a_method_puts_into_the_state_is_named_when_it_can_not_be_copied() -> None:
    machine = ActorMachine(Account())
    call(machine, "keep", "lock")
    for look in (machine.digest, machine.snapshot):
        with pytest.raises(UsageError, match=r"^Account.seen\['kept'\] cannot be copied to other replicas: cannot pic"):
            look()


class Inventory:
    """It has ``stock = {}`` in place of an ``__init__``."""

    stock: ClassVar[dict[str, int]] = {}
    _stock: ClassVar[dict[str, int]] = defaultdict(int)
    total = 0
    _cache: ClassVar[list[str]] = []
    locks: ClassVar[list[Any]] = [threading.Lock()]

    def add(self, name: str) -> None:
        getattr(self, name)["apple"] = 1

    def count(self) -> None:
        Inventory.total += 1

    def own(self) -> None:
        self.stock = {"apple": 7}  # type: ignore[misc]
        self.total += 1
        self._cache.append("apple")


@pytest.mark.parametrize(("name", "method", "args"), [("stock", "add", ("stock",)), ("total", "count", ())])
def test_a_method_that_changes_the_class_is_refused(name: str, method: str, args: tuple[str, ...]) -> None:
    machine = ActorMachine(Inventory())
    for _ in range(2):
        refused = machine.try_call((method, pack(args), READ_MOMENT), 1000)
        assert isinstance(refused, bytes)
        with pytest.raises(UsageError, match=rf"^Inventory.{method} was not .* Inventory.{name} is a class attribute"):
            call(machine, REFUSE, *load(refused)[0], at=READ_MOMENT)
        assert not getattr(Inventory, name)
    assert isinstance(machine.try_call(("own", pack(), READ_MOMENT), 1 << 20), int)


def test_what_may_be_a_cache_of_the_class_is_named() -> None:
    machine = ActorMachine(Inventory())
    with pytest.warns(UserWarning, match=r"^Inventory._stock is a class attribute, which is not replicated; "):
        assert isinstance(machine.try_call(("add", pack(("_stock",)), READ_MOMENT), 1000), int)
    assert isinstance(machine.try_call(("add", pack(("_stock",)), READ_MOMENT), 1000), int), (
        "no replica ends by a warning"
    )


def test_functions_without_a_name_may_be_in_the_state() -> None:
    machine = ActorMachine(defaultdict(lambda: 3))
    call(machine, "update", a=1)
    other = ActorMachine(defaultdict(lambda: 3))
    other.restore(machine.snapshot())
    assert other.value["b"] == 3
    assert other.value["a"] == 1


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
from rayrdma.replication.consensus.interface import Moment
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.serde.calls import pack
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


def commands(*calls: tuple[Any, ...]) -> list[Call]:
    return [(method, pack(args), Moment(place, place)) for place, (method, *args) in enumerate(calls)]


def test_a_method_that_reads_the_clock_is_named() -> None:
    machine = ActorMachine(Account())
    before = machine.snapshot()
    calls = commands(("put", 1), ("draw",), ("when",), ("put", -1), ("clock",), ("put", 2))
    assert explain_divergence(machine, before, calls) == (
        "Account.clock is not deterministic: two runs with the same state and arguments differ; "
        "use rayrdma.now() for the time and rayrdma.random() for random numbers"
    )
    assert machine.value.balance == 0, "it runs on copies"
    assert explain_divergence(machine, before, calls[:4]).startswith(
        "the replicas of Account have diverged, but no call since the last snapshot explains it; check the methods"
    )


def test_a_method_that_differs_between_processes_is_named() -> None:
    machine = ActorMachine(Account())
    calls = commands(("put", 1), ("spread", set("abcdefghijklmnop")), ("put", 2))
    script = (
        "import pickle, sys; from tests.replication.state_machine.test_actor_machine import *\n"
        "from rayrdma.replication.state_machine.divergence import retrace; "
        "print(*retrace(ActorMachine(Account()), *pickle.loads(sys.stdin.buffer.read())))"
    )
    traces = [
        subprocess.run(
            [sys.executable, "-c", script],
            input=pickle.dumps((machine.snapshot(), calls)),
            env={"PYTHONHASHSEED": seed},
            cwd=Path(__file__).parents[3],
            capture_output=True,
            check=True,
        ).stdout
        for seed in ("1", "2")
    ]
    theirs = [list(map(int, trace.split())) for trace in traces]
    assert theirs[0][0] == theirs[1][0]
    different = next(trace for trace in theirs if trace != retrace(machine, machine.snapshot(), calls))
    assert explain_divergence(machine, machine.snapshot(), calls, different) == (
        "Account.spread differs between processes: check whether it depends on the order of a set (sort it first), "
        "on a global variable, or on the node that it runs on"
    )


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
    with pytest.raises(MethodError, match=r"^CancelledError: not now$"):
        call(ActorMachine(Odd()), "cancel")


def test_a_method_is_that_of_the_class_whatever_the_object_puts_in_its_place() -> None:
    """Else a replica that began with a snapshot would call another one than those that were there before."""
    older = ActorMachine(Odd())
    newer = ActorMachine(Odd())
    assert call(older, "first") == "first"
    newer.restore(older.snapshot())
    assert call(older, "first") == call(newer, "first") == "first"
