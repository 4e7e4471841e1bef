"""A call or a constructor is refused if the copies of the state would lose something that it has added."""

import random

import numpy as np
import pytest

import rayrdma


def counter_functions():
    count = 0

    def add():
        nonlocal count
        count += 1

    return add, lambda: count


class Keeper:
    __slots__ = ("kept",)

    def __init__(self, loss=""):
        self.kept = None
        if loss:
            self.keep(loss)

    def keep(self, loss):
        if loss == "nonlocal variable":
            self.kept = counter_functions()
        elif loss == "shares memory":
            self.kept = (raw := np.zeros(3)), raw.view(np.recarray)
        elif loss == "memoryview":
            self.kept = memoryview(bytearray(3))
        elif loss == "seeds random":
            random.seed(7)
        else:
            self.kept = loss

    @rayrdma.read
    def get(self):
        return self.kept


LOSSES = "nonlocal variable", "shares memory", "memoryview"


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_call_that_adds_such_a_part_is_rolled_back(simulated_cluster, pool):
    keeper = rayrdma.replicated(pool=pool)(Keeper).options(name="keeper").remote()
    for loss in (*LOSSES, "seeds random") * 2:
        reason = loss.replace("seeds random", "(seeds|the seed of) random")
        with pytest.raises(rayrdma.UsageError, match=f"Keeper.keep was not executed, because .*{reason}"):
            keeper.keep(loss)
    assert keeper.get() is None
    keeper.keep("plain")
    assert keeper.get() == "plain"


def test_an_actor_with_such_a_part_is_not_created(simulated_cluster):
    for loss in LOSSES:
        with pytest.raises(rayrdma.UsageError, match=loss):
            rayrdma.replicated(Keeper).remote(loss)
