"""Samples and metrics take any number."""

import math

from tests.laboratory.simulator.test_time import Timed, run


def huge(observation):
    return 2**2048


def test_an_integer_beyond_the_floats_is_an_infinite_sample_and_no_metric():
    class Keys(Timed):
        metrics = (huge,)

        async def propose(self, value):
            self.process.note("key", -(2**2048))

    result = run(Keys, 1)
    assert (result.verdict, [*result.samples["key"].values], result.metrics) == ("done", [-math.inf], {"huge": None})
