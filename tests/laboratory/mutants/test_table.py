"""The table of the known mistakes: whole, and in terms of what there is."""

from __future__ import annotations

import inspect
import pkgutil
from collections import Counter
from importlib import import_module
from pathlib import Path

import pytest

import rayrdma.laboratory.mutants
from rayrdma.laboratory.inputs.reference import resolve
from rayrdma.laboratory.mutants import MUTANTS
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.mutants.mutant import Mutant, StaleMutant, mutate
from rayrdma.laboratory.simulator.explore.case import PROTOCOL_ERROR_CHECK
from rayrdma.laboratory.simulator.explore.hunt import hunt
from rayrdma.laboratory.studies.mutation_score.score import HARMLESS, MISSED, REFUTED, Score, Verdict
from rayrdma.protocols import disk_paxos
from tests.mutation import reject_missing_names, rejecting_missing_names


def names_of_checks() -> set[str]:
    """Those that stand in the text of the checks, and that of what the explorer adds."""
    import rayrdma.laboratory.checks

    folder = [
        import_module(f"rayrdma.laboratory.checks.{module.name}")
        for module in pkgutil.iter_modules(rayrdma.laboratory.checks.__path__)
    ]
    texts = [inspect.getsource(module) for module in (*folder, import_module("rayrdma.model.consensus"))]
    shown = {name for mutant in MUTANTS for name in mutant.shows}
    return {name for name in shown if any(f'"{name}"' in text for text in texts)} | {PROTOCOL_ERROR_CHECK}


def test_every_diff_is_part_of_the_whole() -> None:
    (folder,) = map(Path, rayrdma.laboratory.mutants.__path__)
    named = Counter(patch.name for file in folder.glob("*.diff") for patch in read_patches(file))
    assert named == Counter(mutant.name for mutant in MUTANTS)


def test_names_differ() -> None:
    assert len({str(mutant) for mutant in MUTANTS}) == len(MUTANTS)


@pytest.mark.sampled
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_mutant_is_another_protocol_held_against_the_same_checks(mutant: Mutant) -> None:
    assert resolve(mutant.protocol.name) is mutant.protocol
    wrong = mutant.build()
    assert wrong is not mutant.protocol
    assert issubclass(wrong, mutant.protocol)
    assert wrong.name == mutant.protocol.name
    assert mutant.shows or mutant.harmless
    assert set(mutant.shows) <= names_of_checks()


@pytest.mark.parametrize(
    ("lines", "times"),
    [
        ("-        this line is not there\n", 0),
        ("-            return phase.nursery.cancel()\n", 3),
        ("-        return ballot\n@@\n-        return ballot\n", 0),
        ("-return ballot\n", 0),
    ],
    ids=["not there", "there more than once", "changed by the hunk before", "only a part of a line"],
)
def test_a_diff_that_does_not_apply_exactly_once_fails_loudly(tmp_path: Path, lines: str, times: int) -> None:
    file = tmp_path / "stale.diff"
    file.write_text(f"@@ D1 @@ stale\n{lines}")
    (patch,) = read_patches(file)
    with pytest.raises(StaleMutant, match=rf"stale: .* but occurs {times} times in rayrdma\.protocols\.disk_paxos"):
        mutate(disk_paxos, patch.name, patch.edits, {})


@pytest.mark.parametrize("missing", ["renamed", "int.renamed"])
def test_a_mutant_that_uses_a_missing_name_does_not_count_as_caught(missing: str) -> None:
    edit = "        return ballot\n", f"        return {missing}\n"
    broken = Mutant(disk_paxos.DiskPaxos, f"uses {missing}", (PROTOCOL_ERROR_CHECK,), (edit,)).build()
    with pytest.raises(pytest.fail.Exception, match="'renamed'"), rejecting_missing_names():
        tally = hunt(broken, range(20), "swarm")
    (finding,) = tally.findings.values()
    assert finding is not None
    with pytest.raises(pytest.fail.Exception, match="'renamed'"):
        reject_missing_names(finding.wrong)


def test_a_line_that_is_none_of_a_diff_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "prose.diff"
    file.write_text("@@ D1 @@ a mistake\nand a second line\n")
    with pytest.raises(ValueError, match="'and a second line'"):
        read_patches(file)


def test_what_stands_above_belongs_to_each_from_there_on(tmp_path: Path) -> None:
    file = tmp_path / "common.diff"
    file.write_text("""\
@@ D1 @@ before
-a
@@ from here on @@ why
parties: 4 0
-b
+c

@@ @@ after
harmless: for a reason
that takes two lines
 d
-e
@@
+f
 g
""")
    before, after = read_patches(file)
    assert (before.told_by, before.name, before.edits, before.notes) == ("D1", "before", (("\na\n", "\n"),), {})
    assert (after.told_by, after.name) == ("", "after")
    assert after.edits == (("\nb\n", "\nc\n"), ("\nd\ne\n", "\nd\n"), ("\ng\n", "\nf\ng\n"))
    assert after.notes == {"parties": "4 0", "harmless": "for a reason that takes two lines"}


@pytest.mark.parametrize(("verdict", "holds"), [(HARMLESS, True), (MISSED, False), (REFUTED, False)])
def test_a_score_holds_unless_something_is_missed_or_an_argument_is_wrong(verdict: str, holds: bool) -> None:
    each = Verdict("paxos", "mutant", verdict, 1, 0.0, (), [], None)
    assert Score("1", 1, 0.0, [each]).holds == holds
