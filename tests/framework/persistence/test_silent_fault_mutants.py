"""The tests of reads, backups, variables and children fail if one of their checks is removed."""

from pathlib import Path

import pytest

from rayrdma.laboratory.mutants.diff import read_patches
from tests.framework.outside import test_task_variables
from tests.framework.persistence import test_children, test_listing, test_variables
from tests.framework.replica import test_changing_reads
from tests.mutation import rejecting_missing_names
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

PATCHES = read_patches(Path(__file__).with_name("silent_faults.diff"))


def run_scenario(name, world, folder, monkeypatch):
    match name:
        case "read":

            class Fresh(test_changing_reads.Vocabulary):  # the verdicts on a class are cached
                pass

            assert test_changing_reads.seems_to_write(Fresh(3), "hide")
        case "backup":
            test_listing.test_only_the_backup_of_a_member_replays_its_pool_and_does_so_as_a_check(
                world, monkeypatch, folder
            )
        case "task":
            test_task_variables.test_a_pending_call_names_the_variable_and_its_task_gets_the_value(world, "options")
        case "variable":
            test_variables.test_another_value_is_refused_if_it_may_change_a_replay_unnoticed(
                world, folder, monkeypatch, "RATE", 5000, None, True
            )
        case "ttl":
            test_children.test_unnamed_children_expire_with_their_parent(world, "unnamed", None)
        case "pool":
            test_children.test_unnamed_children_are_deleted_with_their_parents_pool(world, "unnamed")


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.world(modules=[test_children, test_listing, test_task_variables, test_variables])
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.told_by)
def test_a_mutant_is_caught(world, patch, tmp_path, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises((AssertionError, pytest.fail.Exception)):
        run_scenario(patch.told_by, world, tmp_path, monkeypatch)
