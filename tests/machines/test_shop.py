"""The proof that the checks of repeated payments and tasks in `tests.machines.shop` can fail."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.machines.shop_checks import Loss, Record, repeats_are_allowed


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


def check_payments(folder: Path, requests: list[tuple[str, str, float]]) -> None:
    """Check the order, key and time of each request against a node loss at 10. The order "old" was seen paid at 6."""
    directory = folder / "providers" / "payment"
    directory.mkdir(parents=True)
    for order, key, at in requests:
        request = {"provider": "payment", "key": key, "body": {"order": order}, "received_at": at}
        with (directory / f"{key}.jsonl").open("a") as file:
            print(json.dumps(request), file=file)
    sighting = {"method": "get_order", "ended": 6, "result": {"id": "old", "stage": "paid"}}
    (folder / "calls").write_text(json.dumps(sighting) + "\n")
    (folder / "orders").write_text('{"id": "old"}\n{"id": "new"}\n')
    record = Record(folder)
    losses = [Loss(10, 11, "node loss")]
    record.check_keys()
    record.check_interruptions(losses)
    record.check_repeats(losses)


INTERRUPTED = [("new", "a", 9), ("new", "a", 12)]


def test_a_payment_in_flight_may_repeat_with_its_key(tmp_path: Path):
    check_payments(tmp_path, [("old", "b", 2), *INTERRUPTED])


@pytest.mark.parametrize(
    ("requests", "message"),
    [
        pytest.param([("new", "a", 9), ("new", "b", 12)], "'key': 'b'", id="another key"),
        pytest.param([("old", "a", 2), *INTERRUPTED], "two orders have one key", id="shared key"),
        pytest.param([("old", "b", 2), ("old", "b", 12), *INTERRUPTED], "'payment', 'old'", id="finished before"),
        pytest.param([("new", "a", 9)], "not sent again", id="paid without a response"),
        pytest.param([("old", "b", 2)], "no payment was in flight in any node loss", id="nothing in flight"),
    ],
)
def test_wrong_payments_fail_the_run(tmp_path: Path, requests: list[tuple[str, str, float]], message: str):
    with pytest.raises(AssertionError, match=message):
        check_payments(tmp_path, requests)


def test_a_new_leader_without_a_kill_or_an_election_is_a_deposition(tmp_path: Path):
    record = Record(tmp_path)
    leaders = {8: "a", 12: "b", 30: "b", 32: None, 34: "c"}
    record.statuses = [{"began": at, "ended": at + 1, "leader": name, "elections": []} for at, name in leaders.items()]
    assert record.depositions([Loss(10, 11)]) == [Loss(25, 35, "deposition")]
