"""A short run of `tests.machines.shop`, and the proof that its check of repeated tasks can fail."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.machines.shop import run_shop
from tests.machines.shop_checks import Loss, repeats_are_allowed


@pytest.mark.machines
@pytest.mark.timeout(2400)
@pytest.mark.usefixtures("able")
def test_the_shop_takes_orders_through_a_restart_and_an_upgrade_with_a_kill(tmp_path: Path) -> None:
    run_shop(tmp_path, upgrades=1, kills=1, restarts=1, busy_host=True)  # another cluster runs beside this one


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
