"""``rayrdma linearizable``: a verdict on a history, or one clear line."""

from __future__ import annotations

from pathlib import Path

import pytest

from rayrdma.laboratory.checks.history import History, write_history
from rayrdma.laboratory.checks.specifications import APPEND, READ, WRITE, Register, Text
from tests.cli.command import Command


def history(*reads: int) -> History:
    """1 and then 2 are written; and in the end others read at the same time, of whom one gives up."""
    history = History(Register())
    for value in (1, 2):
        history.invoke("writer", "x", WRITE, value)
        history.ok("writer")
    for reader in range(len(reads)):
        history.invoke(reader, "x", READ)
    history.invoke("writer", "x", WRITE, 3)
    history.unknown("writer")
    for reader, value in enumerate(reads):
        history.ok(reader, value)
    return history


def test_what_can_be_explained(rayrdma: Command) -> None:
    write_history(Path("good.jsonl"), history(3, 2))
    finished = rayrdma("linearizable", "good.jsonl")
    assert (finished.code, finished.errors) == (0, "")
    assert finished.output == "linearizable: 5 operations, 1 unknown and 0 failed, clients 3, keys 1\n"
    finished = rayrdma("linearizable", "good.jsonl", "--json")
    assert finished.code == 0
    assert finished.json["linearizable"] is True
    assert finished.json["counterexamples"] == []


def test_what_can_not(rayrdma: Command) -> None:
    write_history(Path("bad.jsonl"), history(3, 1))
    finished = rayrdma("linearizable", "bad.jsonl")
    assert (finished.code, finished.errors) == (1, "")
    assert finished.output.splitlines() == [
        "not linearizable: 5 operations, 1 unknown and 0 failed, clients 3, keys 1",
        'key "x": 1 read -> 1 (lines 7 to 11) cannot be linearized',
        "  states that were possible: 2, 3",
        "  concurrent operations:",
        "    0 read -> 3 (lines 6 to 10)",
        "    writer write 3 (unknown) (from line 8 on)",
    ]
    finished = rayrdma("linearizable", "bad.jsonl", "--json")
    assert finished.code == 1
    (counterexample,) = finished.json["counterexamples"]
    assert counterexample["operation"]["response"] == 1
    assert counterexample["states"] == [2, 3]
    assert [each["client"] for each in counterexample["concurrent"]] == [0, "writer"]


def hard() -> History:
    """Somebody reads an odd number of letters, but at the same time twenty clients append even ones: which of them?"""
    history = History(Text())
    for client in range(20):
        history.invoke(client, "hard", APPEND, "aa" * (client + 1))
    history.invoke("reader", "hard", READ)
    history.ok("reader", "a" * 201)
    return history


@pytest.mark.slow
def test_what_takes_too_long_is_unknown(rayrdma: Command) -> None:
    write_history(Path("hard.jsonl"), hard())
    for budget in ("1000", "0.1s"):
        finished = rayrdma("linearizable", "hard.jsonl", "--budget", budget)
        assert (finished.code, finished.errors) == (2, "")
        assert finished.output.splitlines() == [
            "unknown: 21 operations, 20 unknown and 0 failed, clients 21, keys 1",
            'the search ended before these keys were decided: "hard"',
        ]
    finished = rayrdma("linearizable", "hard.jsonl", "--budget", "1000", "--json")
    assert finished.code == 2
    assert (finished.json["linearizable"], finished.json["undecided"]) == (None, ["hard"])


def test_a_hard_key_hides_no_wrong_one(rayrdma: Command) -> None:
    history = hard()
    history.invoke("a", "good", READ)
    history.ok("a", "")
    history.invoke("a", "wrong", READ)
    history.ok("a", "b")
    write_history(Path("both.jsonl"), history)
    finished = rayrdma("linearizable", "both.jsonl")
    assert (finished.code, finished.errors) == (1, "")
    first, wrong, *_, last = finished.output.splitlines()
    assert first.startswith("not linearizable: ")
    assert wrong == 'key "wrong": a read -> "b" (lines 26 to 27) cannot be linearized'
    assert last == 'the search ended before these keys were decided: "hard"'


@pytest.mark.parametrize(
    ("content", "names"),
    [
        (b"", ["history.jsonl, line 1", "not a history file"]),
        (b'{"format": "rayrdma-replay", "version": 2}\n', ["history.jsonl, line 1", "'rayrdma-replay'"]),
        (b'{"format": "rayrdma-history", "version": 9, "object": "register"}\n', ["line 1", "version is 9"]),
        (b'{"format": "rayrdma-history", "version": 1, "object": "register"}\n', ["line 1", "is truncated"]),
        (
            b'{"format": "rayrdma-history", "version": 1, "object": "text"}\n{"\xe9"}',
            ["line 2 of history.jsonl", "not valid UTF-8"],
        ),
    ],
)
def test_wrong_usage_is_one_line_and_64(rayrdma: Command, content: bytes, names: list[str]) -> None:
    Path("history.jsonl").write_bytes(content)
    rayrdma.fails(64, names, "linearizable", "history.jsonl")


def test_no_file(rayrdma: Command) -> None:
    assert "rayrdma linearizable --help" in rayrdma("linearizable").said()
    rayrdma.fails(64, ["cannot read none.jsonl: No such file or directory"], "linearizable", "none.jsonl")


@pytest.mark.parametrize("outcomes", [(), (History.fail, History.unknown)], ids=["empty", "no response"])
def test_a_history_without_a_response_is_no_success(rayrdma: Command, outcomes) -> None:
    vacuous = History(Register())
    for outcome in outcomes:
        vacuous.invoke("writer", "x", WRITE, 1)
        outcome(vacuous, "writer")
    write_history(Path("vacuous.jsonl"), vacuous)
    finished = rayrdma("linearizable", "vacuous.jsonl")
    assert (finished.code, "nothing was checked" in finished.output) == (2, True)
