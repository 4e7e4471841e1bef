"""The digests that 1556f0b7 has stored for Arrow slices still verify. `store_slices.py` made the calls."""

import pytest

import rayrdma


@pytest.mark.python311
@pytest.mark.parametrize("name", ["alone", "pooled", "waiting"])
def test_slices_in_the_state_in_calls_and_in_results(unpack, simulated_cluster, name):
    unpack("1556f0b7/slices", "storage")
    for _ in range(2):
        rows = rayrdma.get_actor(name)
        assert rows.all() == ([[11, 12], [21, 22]], [7, 6])
        rows.ignore(None)
        assert not rows.status().nondeterministic
        simulated_cluster.restart()
