"""Keeps the time of these tests independent of those that have run before them."""

import gc

import pytest


@pytest.fixture(scope="module", autouse=True)
def _small_heap():
    """The guard collects garbage for each copy, which takes seconds beside what a thousand simulations have left."""
    gc.collect()
    gc.freeze()
