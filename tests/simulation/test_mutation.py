"""The random mutants: which changes are drawn, and how a trial judges them."""

import json
import random
import tempfile
from dataclasses import asdict, replace

import pytest

from tests.simulation.mutants.mutant import ROOT
from tests.simulation.mutation.__main__ import draw_changes, load_survivors, seeds_for
from tests.simulation.mutation.operators import Change, changes_in
from tests.simulation.mutation.own_tests import own_tests
from tests.simulation.mutation.survey import FRAMEWORK, SeedSurvey, survey
from tests.simulation.mutation.trial import BY_TESTS, BY_WORKLOAD, SURVIVED, try_mutant

SOURCE = '''
LIMIT = 1 + 2


class Queue:
    def put(self, item, wait=True):
        """Add an item."""
        assert item is not None
        count = len(self.items)
        if wait and count < LIMIT:
            self.items.append(f"é{item}" + "!")
'''
INBOX = "rayrdma/framework/core/state_machine/inbox.py"
CHEAP_SEED = 28


def change_in(path, before, after):
    """Return the change that replaces some text in the one line that has it."""
    lines = (ROOT / path).read_text("utf-8").split("\n")
    ((number, line),) = [(number, line) for number, line in enumerate(lines, 1) if before in line]
    return Change(path, number, "function", line, line.replace(before, after))


def test_only_the_statements_of_functions_are_changed():
    changes = [change for line in changes_in("queue.py", SOURCE).values() for change in line]
    assert {change.function for change in changes} == {"put"}
    assert {change.after.strip() for change in changes} == {
        "if (not (wait and count < LIMIT)):",
        "if (wait or count < LIMIT):",
        "if (count < LIMIT):",
        "if (wait):",
        "if wait and (count <= LIMIT):",
        "pass",
        "self.items.append((f'é{item}' - '!'))",
    }


def test_a_change_to_a_line_that_has_moved_is_refused():
    (change, *_), *_ = changes_in("queue.py", SOURCE).values()
    with pytest.raises(ValueError, match="has changed since this mutant was drawn"):
        change.apply("\n" + SOURCE)


def test_a_survivor_whose_line_has_moved_is_left_out(tmp_path, capsys):
    change = change_in(INBOX, "self.idle[sender] = None", "pass")
    (path := tmp_path / "survivors.json").write_text(json.dumps([asdict(replace(change, number=1)), asdict(change)]))
    assert load_survivors(path) == [change]
    assert capsys.readouterr().out.startswith("left out: ")


def test_a_draw_takes_only_executed_lines_and_gives_each_its_seeds():
    lines = sorted(changes_in(INBOX, (ROOT / INBOX).read_text("utf-8")))
    surveys = [SeedSurvey(0, 0, 2.0, "", {INBOX: lines[:6]}), SeedSurvey(1, 0, 1.0, "", {INBOX: [1, *lines[4:8]]})]
    changes = draw_changes(surveys, 100, random.Random(0))
    assert changes == draw_changes(surveys, 100, random.Random(0))
    seeds = {change.number: [each.seed for each in seeds_for(change, surveys)] for change in changes}
    assert seeds == dict(zip(lines, [[0]] * 4 + [[1, 0]] * 2 + [[1]] * 2, strict=False))


def test_a_modules_own_tests_come_first():
    change = change_in("rayrdma/framework/core/consensus/sessions.py", "session.last = number", "pass")
    assert own_tests(change)[0] == ROOT / "tests/framework/core/consensus/test_sessions.py"


@pytest.fixture(scope="module")
def surveyed():
    return survey(CHEAP_SEED)


@pytest.mark.slow
def test_every_change_to_the_executed_lines_compiles(surveyed):
    assert {path.startswith(FRAMEWORK) for path in surveyed.lines} == {True}
    for change in draw_changes([surveyed], 300, random.Random(0)):
        compile(change.apply((ROOT / change.path).read_text("utf-8")), change.path, "exec")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "test_seconds", "result"),
    [
        ("session.last = number", "pass", 0, BY_WORKLOAD),
        ("len(self._open) > self._max_sessions", "False", 200, BY_TESTS),
        ("len(self._open) > self._max_sessions", "False", 0, SURVIVED),
    ],
)
def test_a_trial(surveyed, tmp_path, monkeypatch, before, after, test_seconds, result):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    change = change_in("rayrdma/framework/core/consensus/sessions.py", before, after)
    verdict = try_mutant(change, [surveyed], 1, test_seconds)
    assert (verdict.result, verdict.changes_schedule) == (result, result == BY_WORKLOAD)
    assert not list(tmp_path.iterdir())
