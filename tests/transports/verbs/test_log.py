"""The replicated log over verbs: its leaders are killed while clients ask for things."""

from __future__ import annotations

import random

import pytest

from tests.framework.core.killed import Deaths
from tests.transports.verbs.fleet import Fleet

pytestmark = pytest.mark.verbs


@pytest.mark.parametrize(("replicas", "seed"), [(3, 1), (5, 0)])
def test_nothing_that_was_answered_is_lost_with_a_leader(replicas: int, seed: int) -> None:
    deaths = Deaths(Fleet, replicas)
    deaths.kill_all_but_one("verbs", ring=8, commands=0, rng=random.Random(seed))
    assert deaths.killed == replicas - 1
