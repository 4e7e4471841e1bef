"""The tests of durability and of lost names fail if one of their checks is removed."""

from functools import partial
from pathlib import Path

import pytest

from rayrdma.laboratory.mutants.diff import read_patches
from tests.framework.directory import test_durability, test_lost_names
from tests.mutation import rejecting_missing_names
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

PATCHES = read_patches(Path(__file__).with_name("durability.diff"))
hide = test_durability.test_an_actor_without_storage_does_not_hide_a_stored_one
SCENARIOS = {
    "hidden": partial(hide, pool=None, rival_pool=None),
    "hidden_member": partial(hide, pool="shop", rival_pool=None),
    "hidden_receiver": test_durability.test_messages_wait_while_their_receiver_is_hidden,
    "weaker": test_durability.test_a_pool_takes_no_actor_that_needs_more_durability,
    "lost": partial(
        test_lost_names.test_a_lost_actor_is_not_replaced_until_it_is_stopped, kind="primitive", by_name=True
    ),
}


@pytest.mark.slow
@pytest.mark.world(nodes=2, modules=[test_durability, test_lost_names])
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.told_by)
def test_a_mutant_is_caught(world, patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises((AssertionError, pytest.fail.Exception)):
        SCENARIOS[patch.told_by](world)
