"""Histories that something explains, and histories that nothing does; and checkers that can not tell the two."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from itertools import islice, permutations, product
from types import ModuleType, SimpleNamespace
from typing import Any, ClassVar

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.laboratory.checks import distinct, linearizability, search, specifications
from rayrdma.laboratory.checks.history import OK, UNKNOWN, History
from rayrdma.laboratory.checks.linearizability import MAX_SHOWN_ITEMS, HistoryVerdict, check_linearizability
from rayrdma.laboratory.checks.specifications import (
    APPEND,
    COMPARE_AND_SET,
    COMPARE_AND_SWAP,
    READ,
    WRITE,
    CompareAndSwapRegister,
    Register,
    Specification,
    Text,
)
from rayrdma.laboratory.mutants.mutant import mutate
from tests.clusters.zoo import ZOO
from tests.protocols.mixed import Script, graph
from tests.protocols.mixed import history as of_registers
from tests.protocols.mixed_mutants import at_the_bound
from tests.schedules import schedules

from .orders import drawn, explicable

KINDS = {"r": READ, "w": WRITE, "a": APPEND, "c": COMPARE_AND_SWAP, "s": COMPARE_AND_SET}


def told(text: str, specification: Specification | None = None) -> History:
    """A history in short: ``a:w1`` a client writes 1, ``a:r`` reads, ``a:c1,2`` swaps 2 for 1, ``a:s1,2`` sets; ``a=1``
    it returns 1, ``a=`` returns None, ``a=T`` true, ``a!`` fails, ``a?`` unknown. All on one register; or, if somebody
    appends (``a:a1``), on one text.
    """
    history = History(specification or (Text() if ":a" in text else CompareAndSwapRegister()))
    value = str if ":a" in text else int
    for event in text.split():
        client, mark, rest = event[0], event[1], event[2:]
        if mark == "=":
            history.ok(client, {"": None, "T": True, "F": False}[rest] if rest in ("", "T", "F") else value(rest))
        elif mark == "!":
            history.fail(client)
        elif mark == "?":
            history.unknown(client)
        else:
            argument: Any = [int(each) if each else None for each in rest[1:].split(",")] if "," in rest else None
            history.invoke(client, "x", KINDS[rest[0]], argument or (value(rest[1:]) if rest[1:] else None))
    return history


EXPLICABLE = {
    "nothing": "",
    "one after the other": "a:w1 a= b:r b=1",
    "a read that overlaps a write sees it": "a:w1 b:r b=1 a=",
    "or does not": "a:w1 b:r b= a=",
    "two reads see it in turn": "a:w1 b:r b= c:r c=1 a=",
    "two writes, either last": "a:w1 b:w2 a= b= c:r c=1",
    "two writes, seen in turn": "a:w1 b:w2 c:r c=2 c:r c=1 a= b=",
    "Herlihy and Wing's H1 of a register": "a:w0 a= b:w1 c:r c=1 b= d:w0 c:r c=0 d=",
    "a read that was never answered": "a:w1 a= b:r",
    "an unknown write is seen": "a:w1 a? b:r b=1",
    "or not": "a:w1 a? b:r b=",
    "or only much later": "a:w1 a? b:w2 b= b:r b=2 b:r b=1",
    "a write that never was answered is seen later": "a:w1 b:w2 b= b:r b=2 b:r b=1",
    "a failed write is not seen": "a:w1 a= b:w2 b! c:r c=1",
    "a swap": "a:c,1 a= b:c1,2 b=1 c:r c=2",
    "a swap that does not take place": "a:w1 a= b:c2,3 b=1 c:r c=1",
    "one of two swaps": "a:c,1 b:c,2 b= a=2 c:r c=2",
    "an unknown swap is what another one found": "a:w1 a= b:c1,2 b? c:c2,3 c=2",
    "an unknown swap comes in time only once": "a:w1 a= b:c1,2 b? a:r a=2 a:w1 a= a:r a=1",
    "a set that is refused, nobody knows by what": "a:w1 a= b:s2,3 b=F c:r c=1",
    "refused by what was there for a moment": "a:w1 a= b:s1,3 c:w2 c= d:w1 d= b=F d:r d=1",
    "refused by the last of two writes": "a:w1 b:w2 a= b= c:s1,3 c=F",
    "refused by the first of two writes": "a:w2 b:w3 b= a= c:s2,4 c=F",
    "one of two sets": "a:s,1 b:s,2 b=F a=T c:r c=1",
    "two texts, appended in either order": "a:a1 b:a2 a= b= c:r c=21",
    "a text that is written anew": "a:a1 a= a:w2 b:a3 a= b= c:r c=23",
    "of two equal texts the first is overwritten": "a:a5 b:w2 b= c:a5 a= c= c:r c=25",
    "an unknown text is appended late": "a:a1 a? b:a2 b= b:r b=2 b:r b=21",
}
INEXPLICABLE = {
    "nobody wrote it": "a:r a=1",
    "a stale read": "a:w1 a= a:w2 a= b:r b=1",
    "an overwritten value, and then the one that overwrote it": "a:w1 a= b:w2 b= c:r c=1 c:r c=2",
    "a write is lost": "a:w1 a= b:r b=",
    "new and then old": "a:w1 b:r b=1 c:r c= a=",
    "an old one comes back": "a:w1 b:w2 c:r c=2 c:r c=1 c:r c=2 a= b=",
    "from the future": "b:r b=1 a:w1 a=",
    "an unknown write takes effect twice": "a:w1 a? b:r b=1 b:w2 b= b:r b=1",
    "before it was invoked": "b:r b=1 a:w1 a?",
    "a failed write is seen": "a:w1 a! b:r b=1",
    "both swaps took place": "a:c,1 b:c,2 a= b=",
    "a swap that did not take place is seen": "a:w1 a= b:c2,3 b=1 c:r c=3",
    "a swap returns what it put there": "a:c,1 a=1",
    "an unknown swap takes effect without its expected value": "a:w1 a= b:c7,2 b? c:r c=2",
    "a write returns something": "a:w1 a=1",
    "refused though the expected value was there": "a:w1 a= b:s1,2 b=F",
    "refused after the expected value was written": "a:w3 a= b:w2 b= c:s2,4 c=F",
    "a set without its expected value": "a:w1 a= b:s2,3 b=T",
    "both sets took place": "a:s,1 b:s,2 a=T b=T",
    "two swaps of what the other one left": "a:c1,2 b:c2,1 a=1 b=2",
    "texts in the one order and then in the other": "a:a1 b:a2 c:r c=1 a= b= c:r c=21",
    "a text is lost": "a:a1 a= b:a2 b= c:r c=2",
    "a text that was overwritten": "a:a1 a= a:w2 a= b:r b=12",
    "an unknown text is appended twice": "a:a1 a? b:r b=11",
    "a write comes to nothing though nothing overwrites it": "a:w1 b:c,2 b= a= c:r c=2",
}


@pytest.mark.parametrize("text", EXPLICABLE.values(), ids=EXPLICABLE)
def test_what_can_be_explained(text: str) -> None:
    assert explicable(told(text))
    assert check_linearizability(told(text)).linearizable


@pytest.mark.parametrize("text", INEXPLICABLE.values(), ids=INEXPLICABLE)
def test_what_can_not(text: str) -> None:
    assert not explicable(told(text))
    assert not check_linearizability(told(text)).linearizable


MIXED = (
    (READ, WRITE),
    (READ, WRITE, COMPARE_AND_SWAP),
    (COMPARE_AND_SWAP, READ, COMPARE_AND_SWAP),
    (READ, WRITE, COMPARE_AND_SET),
    (COMPARE_AND_SET, READ, COMPARE_AND_SWAP),
    (READ, APPEND),
    (READ, APPEND, WRITE, APPEND),
)


def some(seed: int) -> History:
    """A small history of any kind."""
    rng = random.Random(seed)
    return drawn(
        rng,
        rng.randrange(1, 9),
        clients=rng.choice((2, 3, 4, 6)),
        values=rng.choice((1, 2, 3)),
        keys=rng.choice((1, 1, 1, 2)),
        kinds=rng.choice(MIXED),
        lies=rng.choice((0.0, 0.1, 0.3)),
        failures=rng.choice((0.0, 0.2)),
        doubts=rng.choice((0.0, 0.1, 0.4)),
        fresh=rng.random() < 0.3,
    )


ON_REGISTERS = (
    *((READ, None, value) for value in (None, 0, 1)),
    *((WRITE, value, None) for value in (0, 1, 2)),
    (COMPARE_AND_SWAP, (0, 1), 0),
    (COMPARE_AND_SWAP, (0, 1), 1),
    (COMPARE_AND_SET, (0, 1), True),
    (COMPARE_AND_SET, (0, 1), False),
    (WRITE, 0, UNKNOWN),
    (COMPARE_AND_SET, (0, 1), UNKNOWN),
)
ON_TEXTS = (
    *((READ, None, value) for value in ("", "a", "ab", "ba")),
    *((kind, value, came) for kind in (WRITE, APPEND) for value in ("a", "b") for came in (None, UNKNOWN)),
)


def every(kinds: Sequence[tuple[str, Any, Any]], operations: int) -> Iterator[list[tuple[int, tuple[str, Any, Any]]]]:
    """Every history of so many operations, one a client: whose turn it is, to invoke and then to end, and of what."""
    turns = {
        turn
        for turn in permutations([*range(operations)] * 2)
        if sorted(set(turn), key=turn.index) == [*range(operations)]
    }
    for turn, chosen in product(sorted(turns), product(kinds, repeat=operations)):
        yield [(client, chosen[client]) for client in turn]


EVERY = 10
"""CI looks at one in so many, `make soak` at all."""


@pytest.mark.sampled
@pytest.mark.parametrize(("specification", "kinds"), [(CompareAndSwapRegister(), ON_REGISTERS), (Text(), ON_TEXTS)])
def test_all_histories_of_three_operations(specification: Specification, kinds: Sequence[tuple[str, Any, Any]]) -> None:
    for turns in islice(every(kinds, 3), schedules.first % EVERY, None, max(1, EVERY // schedules.times)):
        history, begun = History(specification), set[int]()
        for client, (kind, argument, came) in turns:
            if client not in begun:
                begun.add(client)
                history.invoke(client, "x", kind, argument)
            elif came is UNKNOWN:
                history.unknown(client)
            else:
                history.ok(client, came)
        assert check_linearizability(history).linearizable == explicable(history), history.operations


@pytest.mark.sampled
@pytest.mark.parametrize("blocks", [distinct.steps, lambda *_: None], ids=["with blocks", "without"])
def test_both_verdicts_are_those_of_the_definition(blocks: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if the search has to look at registers of distinct values, too."""
    monkeypatch.setattr(distinct, "steps", blocks)
    verdicts: Counter[bool] = Counter()
    for seed in schedules(2000):
        history = some(seed)
        verdict = explicable(history)
        assert check_linearizability(history).linearizable == verdict, seed
        verdicts[verdict] += 1
    assert min(verdicts[True], verdicts[False]) > 250


@given(st.integers(min_value=0))
def test_what_a_specification_says_of_its_operations_changes_no_verdict(seed: int) -> None:
    """Of histories that are longer than those of which all orders can be tried."""
    rng = random.Random(seed)
    history = drawn(rng, 25, clients=5, values=3, kinds=rng.choice(MIXED), lies=0.05, doubts=rng.choice((0.0, 0.1)))
    kind = type(history.specification)
    says_nothing = History(type(kind.__name__, (kind,), {name: getattr(Specification, name) for name in HINTS})())
    says_nothing.operations = history.operations
    looked = check_linearizability(history), check_linearizability(says_nothing)
    assert looked[0].linearizable == looked[1].linearizable


HINTS = "looks", "overwrites", "silent", "sight"


@pytest.mark.slow
def test_both_ways_find_the_same_operation() -> None:
    found = 0
    for seed in range(2000):
        rng = random.Random(seed)
        history = drawn(rng, 12, kinds=(READ, WRITE, COMPARE_AND_SWAP), lies=0.3, failures=0.0, fresh=True)
        blocks = distinct.steps(None, history.operations)
        if blocks is not None:
            (one, states), (other, _) = (
                each or (None, [None]) for each in (distinct.counterexample(None, blocks), searched(history))
            )
            assert one == other, seed
            assert states, seed
            found += one is not None
    assert found > 500


def searched(history: History) -> search.Found:
    """What the search finds in a history of one key."""
    looking = search.counterexample(history.specification, history.operations)
    while True:
        try:
            next(looking)
        except StopIteration as ended:
            found: search.Found = ended.value
            return found


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("clients", "kinds", "values", "doubts", "steps"),
    [
        (10, (READ, WRITE), None, 0.004, 1),
        (10, (READ, WRITE, COMPARE_AND_SWAP), None, 0.004, 1),
        (10, (READ, WRITE, COMPARE_AND_SET), 5, 0.004, 20_000),
        (50, (READ, WRITE), 5, 0.0, 10_000),
        (50, (READ, WRITE, COMPARE_AND_SWAP), 5, 0.0, 20_000),
        (50, (READ, APPEND, APPEND), None, 0.0, 20_000),
    ],
    ids=str,
)
def test_few_steps_explain_many_operations_on_one_key(
    clients: int, kinds: tuple[str, ...], values: int | None, doubts: float, steps: int
) -> None:
    rng = random.Random(1)
    history = drawn(
        rng, 3_000, clients=clients, values=values or 2, fresh=values is None, kinds=kinds, failures=0.0, doubts=doubts
    )
    verdict = check_linearizability(history, steps=steps)
    assert verdict.linearizable
    assert (verdict.operations, verdict.keys) == (3_000, 1)
    assert (verdict.unknown >= 8) == (doubts > 0)


def test_one_stale_read_among_ten_thousand() -> None:
    """Of what an acked write had overwritten before it began; every value is written once."""
    honest = drawn(random.Random(2), 10_000, clients=10, kinds=(READ, WRITE), failures=0.0, doubts=0.004, fresh=True)
    writes = [each for each in honest.operations if each.operation == WRITE and each.outcome is OK]
    old, new = writes[0], next(each for each in writes if each.invoked > (writes[0].responded or 0))
    stale = next(
        number
        for number, each in enumerate(honest.operations)
        if each.operation == READ and each.outcome is OK and each.invoked > 10 * (new.responded or 0)
    )
    read = honest.operations[stale]
    honest.operations[stale] = msgspec.structs.replace(read, response=old.argument)
    (counterexample,) = check_linearizability(honest).counterexamples
    assert counterexample.operation == honest.operations[stale]
    assert old.argument not in counterexample.states


@pytest.mark.slow
def test_atomic_registers_of_a_run() -> None:
    assert ZOO["C_5"].n == 5
    outcomes: Counter[Any] = Counter()
    for seed in range(60):
        history = of_registers(at_the_bound(Script, graph("C_5"), seed).observation)
        assert check_linearizability(history).linearizable, seed
        outcomes.update((each.operation, each.outcome) for each in history.operations)
    assert all(outcomes[operation, outcome] for operation in (READ, WRITE) for outcome in (OK, UNKNOWN)), outcomes


class Queue(Specification):
    name = "queue"
    operations: ClassVar[Mapping[str, Any]] = {"put": int, "take": None}
    initial: ClassVar[Any] = ()

    def apply(self, state: tuple[int, ...], operation: str, argument: Any) -> tuple[tuple[int, ...], Any]:
        if operation == "put":
            return (*state, argument), None
        return state[1:], state[0] if state else None


@pytest.mark.parametrize(("first", "second", "linearizable"), [(1, 2, True), (2, 1, True), (2, 2, False)])
def test_a_queue_of_ones_own(first: int, second: int, linearizable: bool) -> None:
    """Herlihy and Wing's: two that were put at the same time are taken in any order, and each once."""
    history = History(Queue())
    history.invoke("a", "q", "put", 1)
    history.invoke("b", "q", "put", 2)
    history.ok("a")
    history.ok("b")
    for client, value in (("a", first), ("b", second)):
        history.invoke(client, "q", "take")
        history.ok(client, value)
    assert check_linearizability(history).linearizable is linearizable


class Highest(Specification):
    name = "highest"
    operations: ClassVar[Mapping[str, Any]] = {READ: None, WRITE: int}
    initial = 0

    def apply(self, state: int, operation: str, argument: Any) -> tuple[int, Any]:
        return (max(state, argument), None) if operation == WRITE else (state, state)


def test_a_register_that_does_something_else() -> None:
    assert check_linearizability(told("a:w2 a= a:w1 a= b:r b=2", Highest())).linearizable
    assert not check_linearizability(told("a:w2 a= a:w1 a= b:r b=1", Highest())).linearizable


def test_keys_do_not_know_each_other() -> None:
    history = History(Register())
    for key in ("x", "y", "z"):
        history.invoke("a", key, WRITE, key)
        history.ok("a")
    for key, value in (("x", "x"), ("y", "x"), ("z", "y")):
        history.invoke("b", key, READ)
        history.ok("b", value)
    verdict = check_linearizability(history)
    assert [counterexample.operation.key for counterexample in verdict.counterexamples] == ["y", "z"]
    assert str(verdict).splitlines()[-1] == "other keys that are not linearizable: 1"


def test_a_counterexample_says_which_and_what_was_possible() -> None:
    verdict = check_linearizability(told("a:w1 a= a:w2 a= c:w3 b:r b=1", Register()))
    assert str(verdict).splitlines() == [
        "not linearizable: 4 operations, 1 unknown and 0 failed, clients 3, keys 1",
        'key "x": b read -> 1 (lines 7 to 8) cannot be linearized',
        "  states that were possible: 2, 3",
        "  concurrent operations:",
        "    c write 3 (unknown) (from line 6 on)",
    ]


def test_a_counterexample_is_short() -> None:
    history = History(Register())
    for client in range(50):
        history.invoke(client, "x", WRITE, client)
    history.invoke("reader", "x", READ)
    history.ok("reader", 99)
    lines = str(check_linearizability(history)).splitlines()
    assert lines[2].endswith(f", {MAX_SHOWN_ITEMS - 2} and {51 - MAX_SHOWN_ITEMS} more")
    assert len(lines) == MAX_SHOWN_ITEMS + 5
    assert lines[-1] == f"    and {50 - MAX_SHOWN_ITEMS} more"


CHECKERS: dict[str, tuple[ModuleType, list[tuple[str, str]]]] = {
    "what failed may take effect": (linearizability, [("if operation.outcome is not FAIL]", "]")]),
    "has one object for all keys": (
        linearizability,
        [("keys.setdefault(operation.key, [])", 'keys.setdefault("x", [])')],
    ),
    "ignores what came before what": (
        search,
        [("sorted(events, key=lambda event: event[0])", "sorted(events, key=lambda e: (e[0] != e[1].invoked, e[0]))")],
    ),
    "what is unknown never takes effect": (search, [("(not pending.known or", "(pending.known and")]),
    "what is unknown takes effect as often as it likes": (
        search,
        [("used | pending.bit, settled | self", "used | pending.bit * pending.known, settled | self")],
    ),
    "forgets the state": (
        search,
        [
            (
                "for _, other_used, other_settled in others:",
                "for _, other_used, other_settled in chain(*self.of.values()):",
            )
        ],
    ),
    "forgets what was used": (search, [("if not other_used & ~used and not", "if not")]),
    "forgets what was settled": (search, [("and not settled & ~other_settled:", "and True:")]),
    "drops what is not as good": (search, [("if used & ~other[1] or other[2] & ~settled]", "if other[2] & ~settled]")]),
    "does not look at responses": (search, [("pending.operation.response == response)", "True)")]),
    "lets reads return anything": (
        search,
        [("responses.get(self.specification.apply(state, *what)[1], 0)", "sum(responses.values())")],
    ),
    "lets writes return anything": (search, [("[1] == operation.response", "[1] == None")]),
    "uses first what responds last": (search, [("self.order < other.order", "self.order > other.order")]),
    "hides writes before a swap": (
        search,
        [("                if pending.overwrites:\n", "                if True:\n")],
    ),
    "hides no write": (search, [("now_settled |= self.covered & ~due.bit", "pass")]),
    "hides what was overwritten for ever": (search, [("or bool(used & frame.due.bit)", "or True")]),
    "takes all writes for vain": (search, [("now_vain = pending.overwrites and not answers", "now_vain = True")]),
    "never does what nobody sees": (search, [("and pending is not due:", "and True:")]),
    "never goes back": (search, [("here = next((number for number in places", "here = next((number for number in ()")]),
    "goes back a little": (search, [(", reversed(range(back)))", ", ())")]),
    "goes on only from there": (search, [("range(here + 1, furthest + 1)", "range(here + 1, here + 2)")]),
    "finds only whole texts": (specifications, [("texts[place].startswith(state)", "texts[place] == state")]),
    "does not see what a swap expects": (specifications, [("found.add(argument[0])", "pass")]),
    "finds what nobody left": (
        distinct,
        [("if step.finds not in writers:\n                return False", "if False:\n                pass")],
    ),
    "swaps the same twice": (
        distinct,
        [("swaps.setdefault(step.finds, step) is not step", "not swaps.setdefault(step.finds, step)")],
    ),
    "has no order within a block": (distinct, [("if soonest < last:", "if False:")]),
    "lets blocks overlap": (distinct, [("if any(last > first for", "if any(False for")]),
    "lets a block lie in another": (distinct, [("first < spanning[before][1]", "False")]),
    "swaps in a circle": (distinct, [("return every_swap_in_a_block and", "return")]),
    "takes equal values for distinct": (distinct, [("if step.leaves in left:", "if False:")]),
    "does not ask what unknown ones found": (distinct, [("effective.append(writers[step.finds])", "pass")]),
}


RIGHT: dict[str, tuple[ModuleType, list[tuple[str, str]]]] = {
    f"{module.__name__} as it is": (module, []) for module in (search, specifications)
}


@pytest.mark.slow
@pytest.mark.parametrize(("module", "edits"), [*CHECKERS.values(), *RIGHT.values()], ids=[*CHECKERS, *RIGHT])
def test_a_wrong_checker_is_caught(
    module: ModuleType, edits: list[tuple[str, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    wrong = mutate(module, "wrong", edits, {})
    check: Callable[..., HistoryVerdict] = wrong.get("check_linearizability", check_linearizability)
    if module is specifications:
        monkeypatch.setattr(Register, "sight", wrong["Register"].sight)
        monkeypatch.setattr(Text, "sight", wrong["Text"].sight)
        monkeypatch.setattr(search, "UNSEEN", wrong["UNSEEN"])
    elif module is not linearizability:
        monkeypatch.setattr(linearizability, module.__name__.split(".")[-1], SimpleNamespace(**wrong))
    assert any(differs(check, history, verdict) for history, verdict in telling()) == bool(edits)


@cache
def telling() -> list[tuple[History, bool]]:
    """Histories to tell a wrong checker by: in short, small and random, and longer ones of an honest object."""
    told_of = [(told(text), True) for text in EXPLICABLE.values()] + [
        (told(text), False) for text in INEXPLICABLE.values()
    ]
    for seed in range(1000):
        rng = random.Random(seed)
        told_of.append((some(seed), explicable(some(seed))))
        told_of.append(
            (drawn(rng, 60, clients=rng.choice((4, 8)), values=4, kinds=rng.choice(MIXED), doubts=0.2), True)
        )
    return told_of


def differs(check: Callable[..., HistoryVerdict], history: History, verdict: bool) -> bool:
    try:
        return check(history, steps=10_000).linearizable is not verdict
    except (KeyError, ValueError, IndexError):  # it comes to nothing
        return True


@pytest.mark.parametrize(
    "edit",
    [
        ("new if found else state", "new"),
        ("state if operation == COMPARE_AND_SWAP else found", "new if operation == COMPARE_AND_SWAP else found"),
        ("return response is False", "return True"),
        ("response != argument[0]", "True"),
        ("return operation == WRITE", "return operation != READ"),
        ("return (argument, None) if operation == WRITE", "return (argument, state) if operation == WRITE"),
    ],
)
def test_a_wrong_register_is_caught(edit: tuple[str, str]) -> None:
    wrong = mutate(specifications, "wrong", [edit], {})["CompareAndSwapRegister"]()

    def with_it(history: History, steps: int) -> HistoryVerdict:
        other = History(wrong)
        other.operations = history.operations
        return check_linearizability(other, steps=steps)

    registers = ((history, verdict) for history, verdict in telling() if not isinstance(history.specification, Text))
    assert any(differs(with_it, history, verdict) for history, verdict in registers)
