"""A stored frame of rayrdma keeps its module's old name. What it calls still counts as the actor's own code."""

import pytest

import rayrdma


@pytest.mark.python311
@pytest.mark.parametrize("scenario", ["timer-fired", "timer-pending"])
def test_a_stored_callback_reads_the_logs_clock_and_random_numbers(unpack, simulated_cluster, scenario, caplog):
    unpack(f"1556f0b7/{scenario}", "storage")
    bell = rayrdma.get_actor("bell")
    simulated_cluster.advance(5)
    assert bell.count() == 1
    assert "different state" not in caplog.text
