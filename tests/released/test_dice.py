"""Calls that 5ff93e9 stored replay to the state that it acknowledged, including their random numbers and times."""

import json
from pathlib import Path

import pytest

from rayrdma.framework.core.lifecycle.replay import read_stored_batch
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.persistence.pool_replay import (
    call_on_stored_pool,
    read_stored_state,
    replay_in_subprocess,
)
from rayrdma.framework.storage.paths import actor_path_of

FILES = Path(__file__).parent / "files" / "5ff93e9" / "dice"


def pooled_rolls(pool):
    return pool.load_member(pool.find_by_name("pooled").origin).value.rolls


@pytest.mark.sampled
@pytest.mark.parametrize(("name", "stored_as"), [("alone", "alone"), ("pooled", "rayrdma.pool.dice")])
def test_the_rolls_are_the_same(name, stored_as):
    stored = read_stored_state(path := actor_path_of(str(FILES / "storage"), stored_as))
    requests = [request for data in stored.batches for request in read_stored_batch(data)[0].requests]
    assert sum(getattr(request, "method", "").startswith("roll") for request in requests) == 5
    if name == "pooled":
        rolls = call_on_stored_pool(path, stored, pooled_rolls)
    else:
        rolls = load(replay_in_subprocess(name, path, stored).first).rolls
    assert rolls == json.loads((FILES / "rolls.json").read_text())[name]
