"""The proof that the check of repeated tasks in `tests.machines.shop` can fail."""

from __future__ import annotations

import pytest

from tests.machines.shop_checks import Loss, repeats_are_allowed


@pytest.mark.parametrize(
    ("runs", "finished_by", "is_allowed"),
    [
        pytest.param([9, 12], 13, True, id="in flight"),
        pytest.param([9, 12, 22], 23, True, id="in flight at two losses"),
        pytest.param([9, 10.5, 12], 13, False, id="twice for one loss"),
        pytest.param([8, 12], 9, False, id="finished before the loss"),
        pytest.param([8, 9], 13, False, id="repeated before the loss"),
        pytest.param([12, 14], 15, False, id="begun after the loss"),
    ],
)
def test_a_task_may_repeat_once_for_each_loss_in_its_flight(runs: list[float], finished_by: float, is_allowed: bool):
    assert repeats_are_allowed(runs, finished_by, [Loss(10, 11), Loss(20, 21)]) == is_allowed
