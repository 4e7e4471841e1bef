"""A setting that a method makes is kept through a restore, or the method is refused."""

import decimal
import random

import numpy as np
import pandas as pd
import pytest

import rayrdma
from rayrdma.testing import SimulatedCluster

pytestmark = [pytest.mark.world, pytest.mark.sampled]
TABLE, ARRAY = pd.DataFrame({"n": [1.0]}), np.zeros(3)


class Configured:
    def change(self, what):
        if what == "decimal":
            decimal.getcontext().prec = 3
        elif what == "seed":
            random.seed(7)
        elif what == "errors":
            np.seterr(divide="raise")
        elif what == "option":
            pd.set_option("display.precision", 1)
        elif what == "table":
            TABLE.loc[0, "n"] = 2.0
        elif what == "array":
            ARRAY[0] = 2

    def compute(self):
        return str(decimal.Decimal(1) / 3), random.random()


@pytest.mark.parametrize("what", ["option", "errors", "table", "array"])
def test_a_setting_that_no_snapshot_has_is_refused_each_time(what):
    with SimulatedCluster():
        actor = rayrdma.replicated(Configured).remote()
        for _ in range(5):  # so that the next call is not due
            actor.change("")
        for _ in range(4):  # some replica leads twice
            with pytest.raises(rayrdma.UsageError, match="which is not replicated"):
                actor.change(what)


@pytest.mark.parametrize("restarts", [1, 2])
def test_the_decimal_context_and_a_seed_survive_a_restore(restarts):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Configured).options(name="configured").remote()
        actor.change("decimal")
        actor.change("seed")
        for _ in range(restarts):  # the second starts from a snapshot
            cluster.restart()
            actor = rayrdma.get_actor("configured")
        assert actor.compute() == ("0.333", random.Random(7).random())
