"""A follower polls as rarely as its work allows."""

import pytest

from rayrdma.framework.replica.poll_interval import next_poll_interval


@pytest.mark.parametrize(
    ("interval_s", "has_changed", "work_s", "is_awaited", "expected_s"),
    [
        (0.01, True, 0.0001, False, 0.02),
        (0.08, True, 0.0001, False, 0.08),
        (0.08, True, 0.008, False, 0.02),
        (0.08, True, 1.0, False, 0.01),
        (0.08, True, 0.0001, True, 0.01),
        (1.0, True, 0.0001, False, 0.01),
        (0.08, False, 0.0001, True, 0.16),
        (0.8, False, 0.0001, False, 1.0),
    ],
)
def test_the_next_interval(interval_s, has_changed, work_s, is_awaited, expected_s):
    found = next_poll_interval(interval_s, has_changed=has_changed, work_s=work_s, is_awaited=is_awaited)
    assert found == pytest.approx(expected_s)
